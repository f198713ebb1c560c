package e2e

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/kube/internal/controller"
	"github.com/pagurus-project/pagurus/lab/kubelab"
)

func TestRefusals(t *testing.T) {
	c := newCluster(t)
	c.run("Requests", testBadRequests)
	c.run("Pods", testUnsupportedPods)
	c.run("Destinations", testBadDestinations)
	c.run("Permissions", testPermissions)
	c.run("Cancel", testCancel)
}

// refused expects a blocker, and that the pod is as it was.
func (c *cluster) refused(app, to, why string) {
	c.t.Helper()
	before := c.pod(app)
	c.expect(2, c.migratectl("move", before.Name, "--to", to), why)
	c.equal("the pod's version", c.pod(app).ResourceVersion, before.ResourceVersion)
}

// refusedByBoth also expects that from a check.
func (c *cluster) refusedByBoth(app, to, why string) {
	c.t.Helper()
	c.expect(2, c.migratectl("check", c.pod(app).Name, "--to", to), why)
	c.refused(app, to, why)
}

func testBadRequests(c *cluster) {
	c.create("idle", nodeA, nil)
	c.refused("idle", nodeA, "already on host-a")
	c.refused("idle", "nowhere", "there is no node nowhere")
	c.expect(2, c.migratectl("move", "missing", "--to", nodeB), "there is no pod missing")
	c.expect(1, c.migratectl("move", "idle", "--to", nodeB, "--mode", "post-copy"), "--mode does not apply")
	c.expect(1, c.migratectl("move", "a/b", "--to", nodeB), "is not NAMESPACE/NAME")
	c.expect(2, []string{"migratectl", "move", "--container", c.namespace + "_idle_idle", "--from", nodeA, "--to", nodeB}, "migratectl move --pod "+c.namespace+"/idle")
	c.expect(1, []string{"migrate-kube", "check"}, "--namespace or --node")
	c.expect(1, []string{"migrate-kube", "check", "--node", "nowhere"}, "not found")
	c.create("path", nodeB, withHostPath)
	c.expect(2, []string{"migrate-kube", "check", "-n", c.namespace}, "idle  host-a  yes", "path  host-b  no: volume logs", "1 of 2 pods")
	c.expect(0, []string{"migrate-kube", "check", "--node", nodeA, "--json"}, `"migrates": true`)
	c.await("the Event", func() bool {
		return strings.Contains(c.kubectl("events", "--for=pod/idle"), "there is no node nowhere")
	})
}

func withHostPath(s *corev1.PodSpec) {
	s.Volumes = []corev1.Volume{{Name: "logs", VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: "/var/log"}}}}
}

func testUnsupportedPods(c *cluster) {
	c.create("path", nodeA, withHostPath)
	c.refused("path", nodeB, "volume logs has the type hostPath")
	c.create("mesh", nodeA, nil, "sleep", "777777")
	c.on(nodeA, "sh", "-c", "nsenter --net -t $(pgrep -xf 'sleep 777777') iptables -t nat -A OUTPUT -p tcp -j REDIRECT --to-ports 15001")
	c.refused("mesh", nodeB, "firewall rules of its own")

	c.create("edited", nodeA, nil)
	c.exec("edited", "ln -s /tmp/log /dev/log; echo 192.0.2.1 db >>/etc/hosts")
	c.refusedByBoth("edited", nodeB, "the file /dev/log; the line 192.0.2.1 db of /etc/hosts")
	c.exec("edited", "rm /dev/log; grep -v db$ /etc/hosts >/tmp/hosts; cat /tmp/hosts >/etc/hosts")
	c.move("edited", nodeB)

	c.create("renamed", nodeA, func(s *corev1.PodSpec) {
		s.Volumes = []corev1.Volume{{Name: "v"}}
		s.Containers[0].Env = []corev1.EnvVar{{Name: "DIR", ValueFrom: &corev1.EnvVarSource{FieldRef: &corev1.ObjectFieldSelector{FieldPath: "metadata.labels['app']"}}}}
		s.Containers[0].VolumeMounts = []corev1.VolumeMount{{Name: "v", MountPath: "/v", SubPathExpr: "$(DIR)"}}
	})
	c.kubectl("label", "--overwrite", "pod/renamed", "app=other")
	c.refused("other", nodeB, "would mount another directory")
	c.nothingLeft()
}

func testBadDestinations(c *cluster) {
	c.create("idle", nodeA, nil)
	c.refusedByBoth("idle", nodeC, "untolerated taint")

	c.on(nodeB, "nft", "add table ip test; add chain ip test in { type filter hook input priority 0; }; add rule ip test in udp dport 7423 drop")
	c.refused("idle", nodeB, "allow UDP port 7423")
	c.on(nodeB, "nft", "delete table ip test")

	c.on(nodeA, "ctr", "-n", "k8s.io", "images", "tag", kubelab.Image, "localhost/only-here:1")
	c.create("image", nodeA, func(s *corev1.PodSpec) {
		s.Containers[0].Image, s.Containers[0].ImagePullPolicy = "localhost/only-here:1", corev1.PullNever
	})
	c.expect(3, c.migratectl("move", "image", "--to", nodeB), "cannot start on host-b", "localhost/only-here:1")
	c.on(nodeB, "sh", "-ec", "ctr -n k8s.io images import "+bin+"/pagurus-image.tar; ctr -n k8s.io images tag localhost/pagurus:dev localhost/only-here:1")
	c.refused("image", nodeB, "has other content on the destination")

	c.kubectl("create", "quota", "pods", "--hard=pods=2")
	c.refusedByBoth("idle", nodeB, "quota")
	c.kubectl("delete", "quota", "pods")
	c.nothingLeft()
	c.move("idle", nodeB)
}

func testPermissions(c *cluster) {
	c.create("idle", nodeA, nil)
	c.kubectl("create", "rolebinding", "user", "--clusterrole=pagurus-edit", "--serviceaccount="+c.namespace+":default")
	kubeconfig, err := c.WriteKubeconfig("user", c.kubectl("create", "token", "default"))
	c.check(err)
	asUser := func(args ...string) []string { return append([]string{"env", "KUBECONFIG=" + kubeconfig}, args...) }
	c.expect(2, asUser("migratectl", "move", "--pod", "default/other", "--to", nodeB), "forbidden")
	c.expect(1, asUser("kubectl", "-n", c.namespace, "auth", "can-i", "patch", "podmigrations", "--subresource=status"))
	c.expect(0, asUser(c.migratectl("move", "idle", "--to", nodeB)...))

	for _, request := range [][]string{{"create", "pods", "-n", "kube-system"}, {"get", "secrets", "-n", c.namespace}, {"patch", "nodes"}} {
		c.expect(1, append([]string{"kubectl", "auth", "can-i", "--as=system:serviceaccount:" + system + ":pagurus-controller"}, request...))
	}
	c.kubectl("delete", "rolebinding", "pagurus-pods")
	c.refused("idle", nodeA, controller.BindHint(system, c.namespace))
}

// The placeholders survive their probes during a long copy, and get no clients.
func testCancel(c *cluster) {
	c.deploy("full", "redis")
	address, _ := c.service("redis")
	clients, before := c.checkerOnHost(nodeC, "-churn", address), c.pod("redis")
	c.exec("redis", "head -c 50000000 /dev/urandom | redis-cli -x set ballast")
	m := c.start("redis", v1alpha1.Spec{BandwidthBytes: 300_000, TimeoutSeconds: 25})
	c.awaitPhase(m, v1alpha1.Copying)
	c.expect(2, c.migratectl("move", before.Name, "--to", nodeB), "already migrating")
	c.expect(1, []string{"kubectl", "-n", c.namespace, "exec", m.Status.Step.Replacement.Name, "--", "true"}, "is being migrated")
	c.awaitPhase(m, v1alpha1.Aborted)
	c.equal("it timed out", strings.HasPrefix(m.Status.Message, "timed out"), true)

	m = c.start("redis", v1alpha1.Spec{BandwidthBytes: 300_000})
	c.awaitPhase(m, v1alpha1.Copying)
	c.kubectl("delete", "podmigration", m.Name)
	c.equal("the pod's version", c.pod("redis").ResourceVersion, before.ResourceVersion)
	c.progress(clients, c.logOf("redis", "sidecar"))
	c.nothingLeft()
	c.try("kubectl", "-n", c.namespace, "exec", before.Name, "--", "redis-cli", "shutdown", "nosave")
	c.await("a restart without the fence", func() bool { return c.pod("redis").Status.ContainerStatuses[0].RestartCount > 0 })
}
