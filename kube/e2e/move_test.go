package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/lab/kubelab"
)

func TestMove(t *testing.T) {
	c := newCluster(t)
	c.run("Deployment", testDeployment)
	c.run("Connections", testConnections)
	c.run("Collision with a forwarded connection", func(c *cluster) { testCollision(c, true) })
	c.run("Collision with a direct connection", func(c *cluster) { testCollision(c, false) })
	c.run("Both ends", testBothEnds)
	c.run("Job", testJob)
	c.run("StatefulSet", testStatefulSet)
	c.run("Shared claim", testSharedClaim)
	c.run("SQLite", testSQLite)
}

func testDeployment(c *cluster) {
	c.deploy("full", "redis")
	c.create("monitor", nodeA, func(s *corev1.PodSpec) { // it sees the mounts of all volumes
		s.Volumes = []corev1.Volume{{Name: "pods", VolumeSource: corev1.VolumeSource{HostPath: &corev1.HostPathVolumeSource{Path: kubelab.KubeletDir}}}}
		s.Containers[0].VolumeMounts = []corev1.VolumeMount{{Name: "pods", MountPath: "/host", ReadOnly: true}}
	})
	address, _ := c.service("redis")
	clients := []checker{c.checkerOnHost(nodeC, "-churn", address), c.logOf("redis", "sidecar")}
	const state = "hostname; cat /shared/history /tmp/layer /own/file /dev/shm/file; ls /data; stat -c '%a %u %g' /shared /data; wget -qO- 127.0.0.1:8080; redis-cli info server | grep run_id; grep -E '^(Uid|Groups|Cap|Seccomp:)' /proc/1/status /proc/self/status"
	before := c.exec("redis", "echo layer >/tmp/layer; echo own >/own/file; echo shm >/dev/shm/file; "+state)
	stop := c.guard("redis")
	for _, to := range []string{nodeB, nodeA} {
		report := c.move("redis", to)
		c.progress(clients...)
		c.equal("the state", c.exec("redis", state), before)
		c.equal("the report names the stale variable", strings.Contains(report, "POD_IP (status.podIP)"), true)
		c.equal("the init container's log", c.kubectl("logs", c.pod("redis").Name, "-c", "init"), "")
		c.equal("copies", c.copies("redis-server"), 1)
	}
	stop()
	c.nothingLeft()
	c.expect(0, []string{"kubectl", "get", "podmigrations", "-n", c.namespace}, "DOWNTIME", "Succeeded", "ms")

	// The watch on the ConfigMap still works. Changing the pod makes the kubelet look at once.
	name := c.pod("redis").Name
	c.kubectl("patch", "configmap", "redis", "-p", `{"data": {"redis.conf": "protected-mode no\nunixsocket /var/run/redis/socket\n# changed\n"}}`)
	c.kubectl("annotate", "pod", name, "changed=yes")
	c.kubectl("exec", name, "-c", "sidecar", "--", "sh", "-c", "until grep -qs changed /tmp/events; do sleep 0.1; done")

	// A failed liveness probe restarts the real program, with its hook.
	c.exec("redis", "redis-cli -s /var/run/redis/socket config set bind 127.0.0.1")
	c.await("the restart", func() bool { s := c.pod("redis").Status.ContainerStatuses[0]; return s.RestartCount == 1 && s.Ready })
	c.equal("the history", strings.Fields(c.exec("redis", "cat /shared/history")), "[init postStart postStart]")

	c.kubectl("rollout", "restart", "deployment/redis")
	c.kubectl("rollout", "status", "deployment/redis")
	c.equal("the RuntimeClass after a rollout", c.awaitReady("redis").Spec.RuntimeClassName, nil)
}

// clientsOf connects to Redis in every way that does not depend on nodeA.
func (c *cluster) clientsOf(connections int) []checker {
	address, port := c.service("redis")
	direct, n := c.pod("redis").Status.PodIP+":6379", fmt.Sprint("-connections=", connections)
	return []checker{
		c.checkerInPod("far", nodeC, n, "-churn", address, direct),
		c.checkerInPod("near", nodeB, n, address, direct),
		c.checkerOnHost(nodeC, n, address, direct),
		c.checkerOnHost(nodeB, n, address, direct),
		c.checkerOnHost("client", n, "-churn", fmt.Sprint("10.77.0.3:", port), fmt.Sprint("10.77.0.2:", port)),
	}
}

// A client may use one port for both addresses, which the replacement cannot tell apart. The older connection must survive.
func testCollision(c *cluster, forwarded bool) {
	c.deploy("redis", "redis")
	release := c.holdController("deleted")
	m := c.start("redis", v1alpha1.Spec{})
	var older checker
	release(func() {
		status := c.refresh(m)
		first, second := status.Pod.IP, status.Source.IP
		if forwarded {
			first, second = second, first
		}
		older = c.checkerOnHost(nodeC, "-port=20001", first+":6379")
		c.try("timeout", "2", bin+"/checker", "-port=20001", second+":6379")
		c.progress(older)
		c.expect(1, []string{"redis-cli", "-h", status.Source.IP, "-p", "1", "ping"}, "refused")
	})
	c.awaitPhase(m, v1alpha1.Succeeded)
	c.progress(older)
}

func testConnections(c *cluster) {
	c.deploy("redis", "redis")
	address, port := c.service("redis")
	direct, throughA := c.pod("redis").Status.PodIP+":6379", fmt.Sprint("10.77.0.1:", port)
	c.on("client", "ip", "route", "replace", "10.244.1.0/24", "via", "10.77.0.1")
	outside, err := c.host("client").Start(c.ctx(), lab.Command{Args: []string{"redis-server", "--protected-mode", "no", "--save", ""}, Dir: "/"})
	c.check(err)
	defer func() { c.check(c.host("client").Kill(c.ctx(), outside.PID, syscall.SIGKILL)) }()
	clients := append(c.clientsOf(2),
		c.checkerInPod("local", nodeA, address, direct, throughA, "10.77.0.250:6379"), c.checkerOnHost(nodeA, address, direct), c.checkerOnHost("client", throughA, direct))

	out := c.expect(0, c.migratectl("check", c.pod("redis").Name), "cannot be repointed", throughA+" with 10.77.0.250:", direct+" with 10.77.0.250:")
	c.equal("connections that depend on the node", strings.Count(out, " with "), 2)
	c.expect(0, c.migratectl("check", "local"), "with 10.77.0.250:6379")

	// A connection that is opened to the old address after the commit is repointed too.
	release := c.holdController("repoint")
	m := c.start("redis", v1alpha1.Spec{LingerSeconds: new(int32(6))})
	release(func() { clients = append(clients, c.checkerOnHost(nodeC, direct)) })
	c.awaitPhase(m, v1alpha1.Succeeded)
	for _, step := range [][2]string{{"local", nodeB}, {"redis", nodeA}, {"local", nodeA}, {"redis", nodeB}} {
		c.forgetNeighbours()
		c.progress(clients...)
		c.move(step[0], step[1])
	}
	c.forgetNeighbours()
	c.progress(clients...)
	c.nothingLeft()
}

// forgetNeighbours flushes the pods' ARP caches, which would hide that an old address is gone.
func (c *cluster) forgetNeighbours() {
	for _, node := range []string{nodeA, nodeB} {
		c.on(node, "sh", "-c", "ip -all netns exec ip neigh flush all; true")
	}
}

// Two pods migrate at once, one of which also reaches itself through its Service.
func testBothEnds(c *cluster) {
	c.kubectl("create", "service", "clusterip", "redis", "--tcp=6379")
	address, _ := c.service("redis")
	server := c.create("redis", nodeA, nil, "sh", "-c", "redis-server --protected-mode no --save '' >/dev/null & exec checker "+address)
	clients := []checker{c.checkerInPod("client", nodeA, "-connections=10", "-pause=1ms", "-churn", address, server.Status.PodIP+":6379"), c.logOf("redis", "redis")}
	c.t.Cleanup(func() {
		if c.t.Failed() {
			c.t.Log(c.try("sh", "-c", "for pod in redis client; do kubectl exec -n "+c.namespace+" $pod -- netstat -tnp | grep -v TIME_WAIT; done"))
		}
	})
	for range 3 {
		c.progress(clients...)
		first, second := c.start("redis", v1alpha1.Spec{}), c.start("client", v1alpha1.Spec{})
		c.awaitPhase(first, v1alpha1.Succeeded)
		c.awaitPhase(second, v1alpha1.Succeeded)
		c.forgetNeighbours()
	}
	c.progress(clients...)
	c.kubectl("delete", "podmigrations", "--all")
	c.equal("the owners of a bare pod", c.pod("redis").OwnerReferences, "[]")
}

func testJob(c *cluster) {
	c.deploy("job", "count")
	defer c.guard()()
	c.move("count", nodeB)
	c.finishJob()
}

func (c *cluster) finishJob() {
	c.t.Helper()
	c.try("kubectl", "-n", c.namespace, "exec", c.pod("count").Name, "--", "touch", "/tmp/finish") // the command may end with the container
	c.kubectl("wait", "job/count", "--for=condition=Complete", "--timeout=2m")
	c.equal("succeeded/failed", c.kubectl("get", "job/count", "-o=jsonpath={.status.succeeded}/{.status.failed}"), "1/")
	c.equal("the log of the last pod", c.kubectl("logs", "job/count"), "finished")
}

func testStatefulSet(c *cluster) {
	c.deploy("statefulset", "store")
	address, _ := c.service("store")
	direct, id := c.pod("store").Status.PodIP+":6379", c.runID("store")
	clients := []checker{c.checkerOnHost(nodeC, "-churn", address, direct), c.checkerInPod("near", nodeB, address, direct)}
	stop := c.guard("store")
	for _, to := range []string{nodeB, nodeA} {
		c.move("store", to)
		c.progress(clients...)
		c.equal("the name", c.pod("store").Name+" "+c.exec("store", "hostname"), "store-0 store-0")
		c.equal("the run ID", c.runID("store"), id)
	}
	stop()
	c.nothingLeft()
	c.kubectl("rollout", "restart", "statefulset/store")
	c.await("the rollout", func() bool { all := c.pods("store"); return len(all) == 1 && all[0].Spec.RuntimeClassName == nil })
}

// A claim migrates only if both nodes see the same files, whatever its access mode says.
func testSharedClaim(c *cluster) {
	for name, path := range map[string]string{"shared": c.t.TempDir(), "local": "/srv/local/claim"} {
		c.sh(fmt.Sprintf(`kubectl apply -n %s -f - <<END
{"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": %[2]q},
 "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteMany"], "hostPath": {"path": %[3]q, "type": "DirectoryOrCreate"}}}
{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": %[2]q},
 "spec": {"volumeName": %[2]q, "storageClassName": "", "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}}
END`, c.namespace, name, path))
		c.create(name, nodeA, func(s *corev1.PodSpec) {
			s.Volumes = []corev1.Volume{{Name: "claim", VolumeSource: corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: name}}}}
			s.Containers[0].VolumeMounts = []corev1.VolumeMount{{Name: "claim", MountPath: "/claim"}}
		}, "redis-server", "--dir", "/claim", "--appendonly", "yes", "--appendfsync", "always")
	}
	c.exec("shared", "redis-cli set before 1")
	c.move("shared", nodeB)
	c.equal("keys in the file", c.exec("shared", "redis-cli set after 1 >/dev/null; cat /claim/appendonlydir/*.aof | grep -cE 'before|after'"), 2)
	c.expect(2, c.migratectl("move", "local", "--to", nodeB), "the storage at /claim is a local directory")
}

// The writer ends with an error if a commit is lost.
func testSQLite(c *cluster) {
	c.create("db", nodeA, func(s *corev1.PodSpec) {
		s.Volumes, s.Containers[0].VolumeMounts = []corev1.Volume{{Name: "state"}}, []corev1.VolumeMount{{Name: "state", MountPath: "/state"}}
	}, "sh", "-c", "cd /state; touch commits errors; until [ -e installed ]; do sleep 0.1; done; ./writer wal 2>errors; sleep 1000")
	writer := filepath.Join(c.t.TempDir(), "writer")
	c.check(exec.CommandContext(c.ctx(), "cc", "-static", "-o", writer, "../../e2e/testdata/sqlite/writer.c", "-lsqlite3", "-lm").Run())
	c.sh("kubectl exec -i -n " + c.namespace + " db -- sh -c 'cd /state; cat >writer; chmod +x writer; touch installed' <" + writer)
	const goesOn = `cd /state; n=$(wc -l <commits); until [ -s errors ] || [ $(wc -l <commits) -gt $((n + 20)) ]; do sleep 0.1; done; cat errors`
	c.equal("errors", c.exec("db", goesOn), "")
	c.expect(0, c.migratectl("check", "db"), "carried", "volume state")
	for _, to := range []string{nodeB, nodeA} {
		c.move("db", to)
		c.equal("errors", c.exec("db", goesOn), "")
	}
}
