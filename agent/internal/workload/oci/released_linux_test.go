package oci

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/compat"
)

func TestReleasedPodGate(t *testing.T) {
	compat.Gate{
		Files: "pod-gate/pods/waiting/" + expectedFile,
		Since: compat.Third,
		Check: func(t testing.TB, r compat.Release, name string) {
			compat.CheckJSON[expectation](t, r, name)
			g := Gates{Host: &sandbox.Host{Dir: r.TempDir(t, "pod-gate")}}
			if names, err := g.Placeholders("waiting"); err != nil || !slices.Equal(names, []string{"app"}) {
				t.Errorf("the placeholders are %q (error: %v)", names, err)
			}
			if _, err := os.Stat(filepath.Join(g.PodDir("running"), arrivedFile)); err != nil {
				t.Errorf("the running pod has not arrived: %v", err)
			}
		},
		Breaks: []compat.Break{compat.Dropped, {Old: `"Completed"`, New: `"Done"`, Want: "the placeholders are"}},
	}.Run(t)
}
