package e2e

import (
	"testing"

	"github.com/pagurus-project/pagurus/lab/kubelab"
)

// TestPlatform drains and cuts off each worker in turn, under Flannel and default-deny policies, with the chart's defaults.
func TestPlatform(t *testing.T) {
	prerequisites(t)
	c := bareCluster(t, 3, kubelab.Options{Images: []string{bin + "/pagurus-image.tar"}, Flannel: true, Programs: []string{"etcd", "kube-scheduler"}})
	t.Cleanup(func() { t.Log(c.try("sh", "-c", "kubectl get pods -A -o wide; kubectl get podmigrations -o wide")) })
	c.deploy("policies")
	c.deploy("platform", "master", "leader")
	master := c.pod("master").Status.PodIP
	c.create("replica", nodeB, nil, "redis-server", "--protected-mode", "no", "--replicaof", master, "6379")
	sentinel := c.create("sentinel", nodeA, nil, "sh", "-c", "echo sentinel monitor main "+master+" 6379 1 >/tmp/conf; exec redis-server /tmp/conf --sentinel")
	c.own(sentinel, "early")
	c.create("outsider", nodeC, nil)
	c.install(restartCommand)
	c.optIn("required")

	const read = ":2379/v3/kv/range"
	clients := c.checkerInPod("clients", nodeC, "-churn-all", "-pause=200ms",
		"master:6379", "master-0.peers:6379", master+":6379", "udp://master:7", "udp://master-0.peers:7", "sentinel://"+sentinel.Status.PodIP+":26379",
		"http://etcd-0.peers"+read, "http://"+c.pods("etcd")[1].Status.PodIP+read)
	id := c.runID("master")
	c.guard("master")
	for _, node := range []string{nodeA, nodeB} {
		c.drainAll(node)
		c.check(c.host(node).SetLink(false))
		c.kubectl("wait", "node/"+node, "--for=condition=Ready=Unknown", "--timeout=2m") // longer than a lease and the DNS cache
		c.progress(clients)
		c.expect(1, []string{"kubectl", "exec", "outsider", "--", "redis-cli", "-h", master, "ping"}, "refused")
		c.own(sentinel, "after-"+node)
		c.check(c.host(node).SetLink(true))
		c.kubectl("uncordon", node)
		c.kubectl("wait", "node/"+node, "--for=condition=Ready", "--timeout=2m")
	}
	c.equal("the run ID", c.runID("master"), id)
	c.equal("the bare pod's name", c.pod("sentinel").Name, "sentinel")
	c.expect(0, []string{"kubectl", "exec", "sentinel", "--", "redis-cli", "-p", "26379", "info", "sentinel"}, "status=ok,address="+master+":6379,slaves=1")
	for _, name := range []string{"early", "after-" + nodeA, "after-" + nodeB} {
		c.equal("the owner of "+name, c.ownerOf(name), c.pod("sentinel").UID)
	}
	c.equal("incomplete migrations", c.kubectl("get", "podmigrations", "-o=jsonpath={..lost}"), "")
}
