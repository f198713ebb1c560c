package e2e

import (
	"testing"
)

// TestSpecs migrates pods with everyday specs. Each returns, because a replacement must be able to migrate too.
func TestSpecs(t *testing.T) {
	c := newCluster(t)
	c.run("Affinity", testAffinity)
	c.run("SubPath", testChangedSubpath)
	c.run("Init", testPrivilegedInit)
	c.run("Sockets", testUnixSockets)
}

// roundTrip calls verify after each move.
func (c *cluster) roundTrip(app string, verify func()) {
	for _, to := range []string{nodeB, nodeA} {
		c.expect(0, c.migratectl("check", c.pod(app).Name, "--to", to))
		c.move(app, to)
		verify()
		c.noRestarts()
	}
}

func testAffinity(c *cluster) {
	const idle, own = "containers: [{name: main, " + withImage + "}]", "labelSelector: {matchLabels: {app: web}}, matchLabelKeys: [pod-template-hash]"
	c.kubectl("label", "nodes", nodeA, nodeB, "topology.kubernetes.io/zone=one")
	c.workload("Deployment", "web", idle+`, topologySpreadConstraints: [{maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, `+own+`}],
		affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: topology.kubernetes.io/zone, `+own+`}]}}`)
	labels := c.pod("web").Labels
	c.roundTrip("web", func() { c.equal("the labels", c.pod("web").Labels, labels) })

	c.workload("Pod", "shy", idle+`, nodeName: host-b,
		affinity: {podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}]}}`)
	for _, verb := range []string{"check", "move"} {
		c.expect(2, c.migratectl(verb, c.pod("web").Name, "--to", nodeB), "an anti-affinity with pod shy excludes host-b")
	}
	c.equal("the labels", c.pod("web").Labels, labels)
}

// The container keeps the old content until it restarts.
func testChangedSubpath(c *cluster) {
	c.kubectl("create", "configmap", "settings", "--from-literal=key=old")
	c.kubectl("create", "secret", "generic", "settings", "--from-literal=key=old")
	c.workload("Deployment", "app", `volumes: [{name: map, configMap: {name: settings}}, {name: secret, secret: {secretName: settings}}],
		containers: [{name: main, `+withImage+`, command: [sh, -c, "exec redis-server 9</map"],
		volumeMounts: [{name: map, mountPath: /map, subPath: key}, {name: secret, mountPath: /secret, subPath: key}, {name: map, mountPath: /whole}]}]`)
	c.kubectl("patch", "configmap", "settings", "-p", `{"data": {"key": "newer"}}`)
	c.kubectl("patch", "secret", "settings", "-p", `{"stringData": {"key": "newer"}}`)
	c.kubectl("annotate", "pods", "--all", "sync=now")
	files := func() string { return c.exec("app", "grep -h . /map /proc/1/fd/9 /secret /whole/key | xargs") }
	c.await("the update", func() bool { return files() == "old old old newer" })
	c.roundTrip("app", func() { c.equal("the files", files(), "old old old newer") })
	c.try("kubectl", "-n", c.namespace, "exec", "deployment/app", "--", "redis-cli", "shutdown", "nosave")
	c.await("a restart", func() bool { s := c.pod("app").Status.ContainerStatuses[0]; return s.RestartCount > 0 && s.Ready })
	c.equal("the files after a restart", files(), "newer newer newer newer")
}

func testPrivilegedInit(c *cluster) {
	spec := func(script string) string {
		return `containers: [{name: main, ` + withImage + `}], volumes: [{name: log, hostPath: {path: /var/log}}],
			initContainers: [{name: tune, ` + withImage + `, securityContext: {privileged: true}, command: [sh, -ec, "` + script + `"], volumeMounts: [{name: log, mountPath: /log}]}]`
	}
	c.workload("Deployment", "tuned", spec("sysctl -w net.core.somaxconn=12345; echo ran >>/log/tuned"))
	c.roundTrip("tuned", func() { c.equal("somaxconn", c.exec("tuned", "sysctl -n net.core.somaxconn"), 12345) })
	c.equal("runs of the init container", c.on(nodeA, "cat", "/var/log/tuned"), "ran")
	c.workload("Pod", "routed", spec("ip route add blackhole 192.0.2.1"))
	c.refusedByBoth("routed", nodeB, "a route that blocks 192.0.2.1")
}

func testUnixSockets(c *cluster) {
	const mount = withImage + ", volumeMounts: [{name: run, mountPath: /run}]"
	c.workload("Deployment", "redis", `volumes: [{name: run}], containers: [{name: server, `+mount+`, command: [redis-server, --unixsocket, /run/redis]},
		{name: client, `+mount+`, command: [sh, -c, "until [ -S /run/redis ]; do sleep 0.1; done; exec redis-cli -s /run/redis -r -1 -i 0.002 incr n >/dev/null"]}]`)
	connection := func() string { return c.exec("redis", "redis-cli client list | grep cmd=incr | cut -d' ' -f1,2") }
	c.await("the client", func() bool { return connection() != "" })
	before := connection()
	c.roundTrip("redis", func() {
		c.progress(func() string { return "ready " + c.exec("redis", "redis-cli get n") })
		c.equal("the connection", connection(), before)
	})
}
