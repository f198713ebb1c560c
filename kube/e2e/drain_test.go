package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
)

func drain(node string, flags ...string) []string {
	return append([]string{"kubectl", "drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--force"}, flags...)
}

// drainAll allows more time than one command gets, and leaves no pod of the namespace on the node.
func (c *cluster) drainAll(node string) {
	c.t.Helper()
	_, err := c.Run(c.t.Context(), drain(node, fmt.Sprint("--timeout=", 3*testenv.Timeout))...)
	c.check(err)
	c.equal("the drained node's pods", c.kubectl("get", "pods", "-o=name", "--field-selector=spec.nodeName="+node), "")
}

// evict returns the command that asks once for the eviction of a pod.
func (c *cluster) evict(pod string) []string {
	return []string{"sh", "-c", fmt.Sprintf(`echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}' | kubectl create -f - --raw /api/v1/namespaces/%s/pods/%[1]s/eviction`, pod, c.namespace)}
}

func (c *cluster) optIn(mode string) {
	c.kubectl("label", "--overwrite", "namespace", c.namespace, "pagurus.io/migrate="+mode)
	c.t.Cleanup(func() { c.kubectl("uncordon", nodeA, nodeB) })
}

func TestDrain(t *testing.T) {
	c := newCluster(t)
	c.run("Fallback", func(c *cluster) {
		c.create("plain", nodeA, nil)
		c.expect(0, c.evict("plain"))
		c.expect(1, []string{"kubectl", "label", "namespace", c.namespace, "pagurus.io/migrate=true"}, "must be if-possible or required")
		c.create("path", nodeA, withHostPath)
		c.optIn("required")
		c.expect(0, drain(nodeA, "--dry-run=server"))
		c.equal("after a dry run", c.kubectl("get", "podmigrations", "-o=name"), "")
		c.await("the refusal", func() bool { out, _ := c.try(c.evict("path")...); return strings.Contains(out, "requires migration") })
		c.optIn("if-possible")
		c.kubectl("create", "poddisruptionbudget", "path", "--selector=app=path", "--min-available=1")
		c.expect(1, c.evict("path"), "disruption budget")
		c.kubectl("delete", "poddisruptionbudget", "path")
		c.expect(0, drain(nodeA), "cannot migrate: volume logs has the type hostPath")
		c.equal("pods", len(c.pods("")), 0)
	})
	c.run("Budget", testBudget)
	c.run("Quota", func(c *cluster) {
		c.create("first", nodeA, nil)
		c.create("second", nodeA, nil)
		c.kubectl("create", "quota", "pods", "--hard=pods=3")
		c.kubectl("wait", "quota/pods", "--for=jsonpath={.status.used.pods}=2")
		c.optIn("if-possible")
		c.drainAll(nodeA)
		c.equal("pods", c.pod("first").Name+" "+c.pod("second").Name, "first second")
	})
	c.run("Overlapping", testOverlapping)
	c.run("No room for two", testNoRoomForTwo)
	c.run("Unsuitable destination", testUnsuitable)
	c.run("Controller down", func(c *cluster) {
		c.check(c.controller().Stop(c.ctx()))
		defer func() { c.check(c.controller().Start(c.ctx())); c.awaitWebhook() }()
		c.optIn("required")
		c.create("idle", nodeA, nil)
		c.expect(1, drain(nodeA), "required.evictions.pagurus.io")
		c.equal("deleted", c.pod("idle").DeletionTimestamp != nil, false)
		c.optIn("if-possible")
		c.expect(0, drain(nodeA), "pod/idle evicted")
	})
	c.run("Agent down", func(c *cluster) {
		c.check(c.host(nodeA).Daemon("agent").Stop(c.ctx()))
		c.optIn("if-possible")
		c.create("idle", nodeA, nil)
		c.expect(0, drain(nodeA), "Pagurus is unavailable")
	})
}

// Under maxUnavailable: 1, the replicas migrate one after the other.
func testBudget(c *cluster) {
	c.deploy("redis", "redis")
	c.kubectl("cordon", nodeB)
	c.kubectl("scale", "deployment/redis", "--replicas=3")
	c.kubectl("create", "poddisruptionbudget", "redis", "--selector=app=redis", "--max-unavailable=1")
	c.kubectl("wait", "poddisruptionbudget/redis", "--for=jsonpath={.status.currentHealthy}=3")
	c.kubectl("uncordon", nodeB)
	address, _ := c.service("redis")
	clients, moving := c.checkerOnHost(nodeC, "-connections=30", address), make(map[string]bool)
	c.optIn("if-possible")
	c.guard("redis")
	c.observe(new(v1alpha1.PodMigrationList), func(object any) {
		if m, ok := object.(*v1alpha1.PodMigration); ok {
			if moving[m.Name] = true; m.Status.Step.Number == 0 || m.Status.Downtime != nil || m.Status.Phase.Final() {
				delete(moving, m.Name)
			}
			c.equal("several pods migrate at once", len(moving) > 1, false)
		}
	})
	for _, p := range c.pods("redis")[:2] { // as two replicas of the webhook do
		c.applyf(`{apiVersion: pagurus.io/v1alpha1, kind: PodMigration, metadata: {name: %s, labels: {%s: "true"}}, spec: {podName: %[1]s}}`, p.Name, v1alpha1.EvictionLabel)
	}
	c.expect(0, drain(nodeA), "the disruption budget redis")
	c.progress(clients)
	c.equal("nodes", c.kubectl("get", "pods", "-o=jsonpath={.items[*].spec.nodeName}"), "host-b host-b host-b")
}

func onAnyNode(s *corev1.PodSpec) {
	s.Tolerations = []corev1.Toleration{{Key: "node-role.kubernetes.io/control-plane", Operator: corev1.TolerationOpExists}}
}

// A drain has listed only the temporary pod, whose processes then take their name back on the same node.
func testOverlapping(c *cluster) {
	c.create("redis", nodeA, onAnyNode, "sh", "-c", redis)
	id := c.runID("redis")
	m := c.start("redis", v1alpha1.Spec{NodeName: nodeB})
	c.awaitPhase(m, v1alpha1.Succeeded)
	c.optIn("required")
	c.kubectl("cordon", nodeA, nodeB)
	c.await("the eviction", func() bool {
		out, _ := c.try(c.evict(m.Status.Step.Source.Name)...)
		return strings.Contains(out, "NotFound")
	})
	c.equal("the node", c.pod("redis").Spec.NodeName, nodeC)
	c.equal("the run ID", c.runID("redis"), id)
}

func testUnsuitable(c *cluster) {
	c.create("redis", nodeA, func(s *corev1.PodSpec) {
		onAnyNode(s)
		rule := corev1.NodeSelectorRequirement{Key: corev1.LabelHostname, Operator: corev1.NodeSelectorOpIn, Values: []string{nodeB}}
		s.Affinity = &corev1.Affinity{NodeAffinity: &corev1.NodeAffinity{PreferredDuringSchedulingIgnoredDuringExecution: []corev1.PreferredSchedulingTerm{
			{Weight: 100, Preference: corev1.NodeSelectorTerm{MatchExpressions: []corev1.NodeSelectorRequirement{rule}}},
		}}}
	}, "sh", "-c", redis)
	id := c.runID("redis")
	c.on(nodeB, "nft", "table ip closed { chain in { type filter hook input priority 0; udp dport 7423 drop; }; }")
	defer c.on(nodeB, "nft", "delete table ip closed")
	c.optIn("if-possible")
	c.drainAll(nodeA)
	c.expect(0, []string{"kubectl", "-n", c.namespace, "get", "podmigrations"}, "Refused", "Succeeded")
	c.equal("the run ID", c.runID("redis"), id)
}

// The pod keeps its name by returning, and the namespace's mode then decides about the eviction.
func testNoRoomForTwo(c *cluster) {
	memory := resource.MustParse(c.kubectl("get", "node", nodeB, "-o=jsonpath={.status.allocatable.memory}"))
	memory.Set(memory.Value() * 2 / 3)
	c.create("redis", nodeA, func(s *corev1.PodSpec) {
		s.Containers[0].Resources.Requests = corev1.ResourceList{corev1.ResourceMemory: memory}
	}, "sh", "-c", redis)
	id := c.runID("redis")
	c.optIn("required")
	c.kubectl("cordon", nodeA)
	for began := time.Now(); wait.Sleep(c.t.Context(), 5*time.Second); {
		if out, _ := c.try(c.evict("redis")...); strings.Contains(out, "had to return") {
			break
		} else if time.Since(began) > 3*testenv.Timeout {
			c.t.Fatal(out)
		}
	}
	c.equal("the pod", c.pod("redis").Name+" on "+c.pod("redis").Spec.NodeName, "redis on "+nodeA)
	c.kubectl("annotate", "pod/redis", "pagurus.io/keep-name=false")
	c.drainAll(nodeA)
	c.equal("the run ID", c.runID("redis"), id)
}
