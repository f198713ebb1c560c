package e2e

import (
	"flag"
	"os"
	"os/exec"
	"testing"

	"github.com/pagurus-project/pagurus/kube/api/v1alpha1"
	"github.com/pagurus-project/pagurus/lab/kubelab"
)

var oldRevision = flag.String("old", "630bfb39", "the release to upgrade from and to compare with (git)")

// oldCluster has that release's chart installed, and the image of this tree.
func oldCluster(t testing.TB) *cluster {
	prerequisites(t)
	const image = "localhost/pagurus:old"
	tree := t.TempDir()
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `git archive "$1" | tar -x -C "$0" && make -C "$0" image IMAGE=`+image, tree, *oldRevision)
	cmd.Dir, cmd.Env = root, append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("building %s: %v\n%s", *oldRevision, err, out)
	}
	c := bareCluster(t, 3, kubelab.Options{Images: []string{tree + "/dist/pagurus-image.tar", bin + "/pagurus-image.tar"}})
	c.expect(0, []string{"helm", "install", "pagurus", tree + "/deploy/helm/pagurus", "-n", system, "--create-namespace", "--wait", "--set", restartCommand + ",image=" + image})
	return c
}

// upgrade follows docs/kubernetes-reference.md.
func (c *cluster) upgrade() {
	c.kubectl("apply", "--server-side", "--force-conflicts", "-f", root+"/deploy/helm/pagurus/crds")
	c.expect(0, []string{"helm", "upgrade", "pagurus", root + "/deploy/helm/pagurus", "-n", system, "--wait", "--reuse-values", "--set", "image=localhost/pagurus:dev"})
}

// One pod has migrated before the upgrade, and another is between its two steps.
func TestUpgrade(t *testing.T) {
	c := oldCluster(t)
	c.deploy("redis", "redis")
	c.deploy("statefulset", "store")
	first, _ := c.service("redis")
	second, _ := c.service("store")
	ids, clients := c.runID("redis")+c.runID("store"), c.checkerOnHost(nodeC, "-churn-all", first, second)
	c.move("redis", nodeB, "--linger=0s")
	c.awaitPhase(c.start("store", v1alpha1.Spec{LingerSeconds: new(int32(45))}), v1alpha1.Forwarding)
	c.upgrade()
	c.kubectl("wait", "podmigrations", "--all", "--for=condition=Succeeded", "--timeout=3m")
	c.equal("the PodMigrations", c.kubectl("get", "podmigrations", "-o=jsonpath={..phase}"), "Succeeded Succeeded")
	c.optIn("required")
	c.drainAll(nodeB)
	c.progress(clients)
	c.noRestarts()
	c.equal("the run IDs", c.runID("redis")+c.runID("store"), ids)
}
