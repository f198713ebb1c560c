package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/lab"
)

const (
	ipamDir = "/var/lib/cni/networks/lab/"
	redis   = "redis-server --protected-mode no --save ''"
)

func TestAddress(t *testing.T) {
	c := newCluster(t)
	c.run("Alias", testAlias)
	c.run("Custom dependents", testCustomDependents)
	c.run("Published early", testPublishedEarly)
	c.run("Restart", testRestartAtAlias)
	c.run("Slow answers", testSlowAnswers)
	c.run("Absent agent", testAbsentAgent)
	c.run("Unreserved", testUnreserved)
	c.run("Range reused", testRangeReused)
	c.run("Relayed", testRelayed)
}

func testAlias(c *cluster) {
	c.kubectl("create", "service", "clusterip", "echo", "--tcp=7")
	c.kubectl("patch", "service", "echo", "--type=merge", "-p", `{"spec": {"selector": {"app": "redis"}, "ports": [{"port": 7, "protocol": "UDP"}]}}`)
	first := c.create("redis", nodeA, nil, "sh", "-c", "checker -echo=:7 & exec "+redis)
	old := first.Status.PodIP
	args := []string{"-churn-all", old + ":6379", "udp://" + old + ":7", "udp://" + c.kubectl("get", "service", "echo", "-o=jsonpath={.spec.clusterIP}") + ":7"}
	clients := []checker{c.checkerInPod("local", nodeA, args...), c.checkerInPod("near", nodeB, args...), c.checkerOnHost(nodeA, args...), c.checkerOnHost(nodeC, args...)}
	c.own(first, "early")
	c.move("redis", nodeB)
	c.own(first, "late")
	c.forgetNeighbours()
	c.progress(clients...)

	// The next pod would get the address, and has to ask for it by ARP.
	c.on(nodeA, "sh", "-c", fmt.Sprint("printf ", netip.MustParseAddr(old).Prev(), " >"+ipamDir+"last_reserved_ip.0"))
	clients = append(clients, c.checkerInPod("later", nodeA, args...))
	c.equal("another pod has the address", c.pod("later").Status.PodIP == old, false)

	c.move("redis", nodeA)
	c.progress(clients...)
	c.equal("the owners", c.ownerOf("early")+c.ownerOf("late"), strings.Repeat(string(c.pod("redis").UID), 2))
	c.equal("its own use of the address", c.exec("redis", "redis-cli -h "+old+" config set bind "+old), "OK")
	c.expect(0, []string{"redis-cli", "-h", old, "ping"}, "PONG")
	c.kubectl("delete", "pod", "redis")
	c.await("the release", func() bool {
		return c.on(nodeA, "sh", "-c", "grep -rl pagurus "+ipamDir+"; nft list tables | grep aliases; true") == ""
	})
	c.kubectl("wait", "--for=delete", "configmap/early", "configmap/late")
}

// The pod's first address is in a file that outlives its container.
func testRestartAtAlias(c *cluster) {
	old := c.create("redis", nodeA, func(s *corev1.PodSpec) { s.RestartPolicy = corev1.RestartPolicyAlways },
		"sh", "-c", "[ -e /dev/shm/ip ] || hostname -i >/dev/shm/ip; exec "+redis+" --bind $(cat /dev/shm/ip)").Status.PodIP
	c.move("redis", nodeB)
	c.on(nodeC, "redis-cli", "-h", old, "shutdown")
	c.await("the restarted server", func() bool {
		out, _ := c.try("kubectl", "-n", c.namespace, "exec", "redis", "--", "redis-cli", "-h", old, "ping")
		return strings.Contains(out, "PONG")
	})
	c.equal("the answer to a peer", c.on(nodeC, "redis-cli", "-h", old, "ping"), "PONG")
	c.kubectl("delete", "pod", "redis")
}

// Services that publish pods before they are ready list only the pod that has the processes.
func testPublishedEarly(c *cluster) {
	c.deploy("redis", "redis")
	c.kubectl("expose", "deployment/redis", "--name=headless", "--cluster-ip=None", "--port=6379")
	c.kubectl("patch", "service", "redis", "headless", "-p", `{"spec": {"publishNotReadyAddresses": true}}`)
	published := func(want string) {
		c.await("only "+want+" of two endpoints to be ready", func() bool {
			return len(strings.Fields(c.kubectl("get", "endpointslices", "-o=jsonpath={..addresses[0]}"))) == 4 &&
				c.kubectl("get", "endpointslices", "-o=jsonpath={..endpoints[?(@.conditions.ready==true)].addresses[0]}") == want+" "+want &&
				c.kubectl("get", "endpoints/headless", "-o=jsonpath={..ip}") == want
		})
	}
	address, _ := c.service("redis")
	client := c.checkerOnHost(nodeC, "-churn", address)
	slow := c.start("redis", v1alpha1.Spec{BandwidthBytes: 16 << 10})
	c.awaitPhase(slow, v1alpha1.Copying)
	published(slow.Status.Source.IP)
	c.progress(client)
	c.kubectl("delete", "podmigration", slow.Name)

	m := c.start("redis", v1alpha1.Spec{LingerSeconds: new(int32(20))})
	c.awaitPhase(m, v1alpha1.Forwarding)
	published(m.Status.Pod.IP)
	c.kubectl("wait", "podmigration/"+m.Name, "--for=condition=Succeeded", "--timeout=3m")
	c.progress(client)
}

// A client accepts the answer to a datagram only from the address that it has asked.
func testSlowAnswers(c *cluster) {
	pod := c.create("echo", nodeA, nil, "checker", "-echo=:7", "-delay=1s")
	c.kubectl("annotate", "pod/echo", "pagurus.io/keep-name=false")
	target := "udp://" + pod.Status.PodIP + ":7"
	var clients []checker
	for _, host := range []string{nodeA, nodeB, nodeC} {
		clients = append(clients, c.checkerOnHost(host, target), c.checkerOnHost(host, "-size=4000", target))
		wait.Sleep(c.ctx(), 300*time.Millisecond) // so that one of them has no retry left at the freeze
	}
	c.progress(clients...)
	m := c.start("echo", v1alpha1.Spec{LingerSeconds: new(int32(30))})
	c.awaitPhase(m, v1alpha1.Forwarding)
	c.progress(clients...)
	c.awaitPhase(m, v1alpha1.Succeeded)
}

// A node without its agent still translates an ended alias, which would hide the next pod with that address.
func testAbsentAgent(c *cluster) {
	c.deploy("redis", "redis")
	old := c.pod("redis").Status.PodIP
	c.move("redis", nodeB)
	translates := func(node string) bool {
		return strings.Contains(c.on(node, "sh", "-c", "nft list table ip pagurus-aliases 2>&1; true"), old+" ")
	}
	reserved := func() bool { return slices.Contains(strings.Fields(c.on(nodeA, "ls", ipamDir)), old) }
	agent := c.host(nodeB).Daemon("agent")
	c.check(agent.Stop(c.ctx()))
	c.kubectl("delete", "deployment/redis")
	c.await("the end of the alias", func() bool { return !translates(nodeA) })
	wait.Sleep(c.ctx(), 11*time.Second) // two sweeps
	c.equal("translated and reserved", translates(nodeB) && reserved(), true)
	c.check(agent.Start(c.ctx()))
	c.await("the release", func() bool { return !reserved() })
	c.equal("translated", translates(nodeB), false)
}

func (c *cluster) awaitReset(client checker) {
	c.await("the reset", func() bool { return strings.Contains(client(), "reset by peer") })
}

func testUnreserved(c *cluster) {
	c.deploy("redis", "redis")
	address, _ := c.service("redis")
	for _, to := range []string{nodeB, nodeA} {
		pod := c.pod("redis")
		c.on(pod.Spec.NodeName, "rm", ipamDir+pod.Status.PodIP) // as under another IPAM plugin
		byService, direct := c.checkerOnHost(nodeC, address), c.checkerOnHost(nodeC, pod.Status.PodIP+":6379")
		c.equal("the report says why", strings.Contains(c.move("redis", to), "does not use host-local"), true)
		if c.progress(byService); to == nodeB {
			c.awaitReset(direct)
			c.kubectl("annotate", "pod", c.pod("redis").Name, "pagurus.io/keep-connections=true")
		} else {
			c.progress(direct)
		}
	}
}

func testRangeReused(c *cluster) {
	c.deploy("redis", "redis")
	old := c.pod("redis").Status.PodIP
	direct := c.checkerOnHost(nodeC, old+":6379")
	c.move("redis", nodeB)
	c.progress(direct)
	node := &corev1.Node{Spec: corev1.NodeSpec{PodCIDR: "10.244.1.0/24"}}
	node.Name = "successor"
	c.check(c.kube.Create(c.ctx(), node))
	defer c.kubectl("delete", "node", node.Name)
	c.awaitReset(direct)
	c.await("the Event", func() bool { return strings.Contains(c.kubectl("events"), "AddressLost") })
	c.equal("a node still translates it", strings.Contains(c.on(nodeC, "sh", "-c", "nft list table ip pagurus-aliases 2>&1; true"), old+" "), false)
}

// A connection to the outside lasts until the old node is drained or silent.
func testRelayed(c *cluster) {
	_, err := c.host("client").Start(c.ctx(), lab.Command{Args: []string{"sh", "-c", redis}, Dir: "/"})
	c.check(err)
	subscribe := func(name string) checker {
		c.create(name, nodeA, nil, "sh", "-c", "checker 10.77.0.250:6379; echo closed; sleep 1000")
		c.progress(c.logOf(name, name))
		return c.logOf(name, name)
	}
	subscribe("evicted")
	moved := subscribe("moved")
	c.move("moved", nodeB)
	c.progress(moved)
	c.optIn("required")
	c.expect(0, drain(nodeA))
	c.await("both to close", func() bool {
		return c.exec("moved", "pidof checker || true")+c.exec("evicted", "pidof checker || true") == ""
	})

	last := subscribe("last")
	c.move("last", nodeB)
	c.progress(last)
	c.check(c.host(nodeA).SetLink(false))
	defer func() { c.check(c.host(nodeA).SetLink(true)) }()
	c.await("the reset", func() bool { return last() == "closed" })
}
