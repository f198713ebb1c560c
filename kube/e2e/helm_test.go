package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/lab/kubelab"
)

const restartCommand = "containerd.restartCommand={" + kubelab.RestartContainerd + "}"

// TestHelm installs, upgrades and removes the chart around a drain, with Debian's runtime and with a current one.
func TestHelm(t *testing.T) {
	prerequisites(t)
	t.Run("Debian", func(t *testing.T) { testHelm(t, "iptables") })
	t.Run("Current", func(t *testing.T) {
		t.Setenv("PATH", filepath.Dir(testenv.Tool(t, "/opt/pagurus-runtimes/bin/containerd"))+":"+os.Getenv("PATH"))
		testHelm(t, "nftables")
	})
}

func testHelm(t *testing.T, proxyMode string) {
	c := bareCluster(t, 3, kubelab.Options{Images: []string{bin + "/pagurus-image.tar"}, ProxyMode: proxyMode})
	t.Cleanup(func() { t.Log(c.try("sh", "-c", "kubectl get pods -A -o wide; kubectl get podmigrations -o wide")) })
	c.deploy("full", "redis")
	c.deploy("job", "count")
	c.deploy("statefulset", "store")
	store, _ := c.service("store")
	former := c.pod("store").Status.PodIP
	answersAtFormer := func() bool { // the ping must fail after the uninstall, and exec would then end the test
		return strings.Contains(c.exec("store", "timeout 3 redis-cli -h "+former+" ping || true"), "PONG")
	}
	ids := c.runID("redis") + c.runID("store")
	clients := append(c.clientsOf(5), c.logOf("redis", "sidecar"), c.checkerOnHost(nodeC, "-churn", store))
	c.kubectl("create", "poddisruptionbudget", "redis", "--selector=app=redis", "--min-available=1")

	c.install(restartCommand, "linger=5s")
	c.optIn("if-possible")
	stop := c.guard("redis", "store")
	c.drainAll(nodeA)
	c.diagnose()
	c.check(c.host(nodeA).SetLink(false))
	c.progress(clients...)
	c.equal("the run IDs", c.runID("redis")+c.runID("store"), ids)
	c.finishJob()
	c.check(c.host(nodeA).SetLink(true))

	// An upgrade keeps the cluster's keys. Uninstalling waits for a migration that has committed.
	c.kubectl("uncordon", nodeA)
	c.install(restartCommand, "linger=10s", "node.resources.requests.cpu=50m")
	c.equal("the pod reaches itself at its former address", answersAtFormer(), true)
	c.awaitPhase(c.start("redis", v1alpha1.Spec{}), v1alpha1.Forwarding)
	c.sh("helm uninstall pagurus --wait -n " + system)
	c.await("the agents to end", func() bool { return c.copies("migrate-agent") == 0 })
	c.equal("aliases", strings.Contains(c.on(nodeC, "nft", "list", "tables"), "pagurus-aliases"), false)
	c.equal("the pod reaches itself at a released address", answersAtFormer(), false)
	c.progress(clients...)
	c.equal("the run IDs", c.runID("redis")+c.runID("store"), ids)
	stop()

	c.on(nodeB, "rm", "-r", "/var/lib/pagurus-kube")
	c.try("kubectl", "exec", "store-0", "--", "redis-cli", "shutdown")
	c.await("a restart without Pagurus", func() bool { s := c.pod("store").Status.ContainerStatuses[0]; return s.RestartCount == 1 && s.Ready })

	c.install(restartCommand, "linger=0s")
	c.move("redis", nodeB)
}

// diagnose runs the commands of the guide's section "Watch and diagnose".
func (c *cluster) diagnose() {
	c.kubectl("wait", "podmigrations", "--all", "--for=condition=Finished")
	c.expect(0, []string{"migrate-kube", "doctor", nodeB}, "page ports are open", "0 failures")
	c.expect(1, []string{"migrate-kube", "doctor", "nowhere"}, "no pagurus-node pod is running on nowhere")
	c.expect(0, []string{"sh", "-ec", "cd; migrate-kube bundle " + nodeB + "; tar tf pagurus-*.tar.gz"}, "doctor.txt", "node.log", "podmigrations.yaml", "status.json")
	c.expect(0, []string{"sh", "-ec", `cd; migrate-kube dashboard >url & trap 'kill $!' EXIT
		until [ -s url ]; do kill -0 $!; sleep 0.2; done; url=$(cat url); curl -sSf -H "Authorization: Bearer ${url##*=}" "$(cut -d/ -f1-3 url)/v1/hosts"`}, nodeA, nodeB, nodeC)
	c.expect(0, []string{"sh", "-ec", `for ip in $(kubectl get pods -n ` + system + ` -l app.kubernetes.io/component=controller -o 'jsonpath={..podIP}'); do curl -sS $ip:8080/metrics; done`},
		`pagurus_pod_migrations_total{phase="Succeeded"}`)
}

// A cluster upgrade replaces nodes, also those of coordinators.
func TestReplaceCoordinators(t *testing.T) {
	prerequisites(t)
	c := bareCluster(t, 5, kubelab.Options{Images: []string{bin + "/pagurus-image.tar"}})
	c.install(restartCommand, "linger=0s", `controller.nodeSelector.kubernetes\.io/hostname=host-e`)
	c.create("idle", nodeC, nil)
	for _, lost := range []string{nodeA, nodeB} {
		c.await("three voters", func() bool {
			var status api.Status
			out, _ := c.try("curl", "-s", "--unix-socket", lab.AgentSocket, "http://agent/v1/status")
			_ = json.Unmarshal([]byte(out), &status) // there may be no leader yet
			return len(slices.DeleteFunc(status.Servers, func(s api.Server) bool { return !s.Voter || s.Name < lost })) == 3
		})
		c.check(c.host(lost).Vanish())
		c.kubectl("delete", "node", lost)
	}
	c.move("idle", "host-d")
}
