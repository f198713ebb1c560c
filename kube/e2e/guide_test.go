package e2e

import (
	"regexp"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv/manual"
	"github.com/pagurus-project/pagurus/lab/kubelab"
)

// TestGuide sets up the lab as the last block of the guide does, and then follows its transcript.
func TestGuide(t *testing.T) {
	prerequisites(t)
	c := bareCluster(t, 3, kubelab.Options{Images: []string{bin + "/pagurus-image.tar"}})
	page := root + "/docs/kubernetes.md"
	scripts := manual.Blocks(t, page)["sh"]
	c.expect(0, []string{"sh", "-ec", `cd "$0"; ` + scripts[len(scripts)-1], root})
	podName := regexp.MustCompile(`redis-\w+-\w{5}\b`)
	for _, step := range manual.Transcript(t, page) {
		out := c.sh(podName.ReplaceAllStringFunc(step.Command, func(string) string { return c.pod("redis").Name }))
		t.Logf("$ %s\n%s", step.Command, out)
		step.Output = podName.ReplaceAllString(step.Output, "POD")
		step.Compare(t, podName.ReplaceAllString(out, "POD"))
	}
}
