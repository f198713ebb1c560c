package compat

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/resource"
)

// The destination's pending post-commit actions survive an upgrade of the agent.
func TestReleasedArrival(t *testing.T) {
	ForEachRelease(t, func(t *testing.T, r Release) {
		for _, name := range r.Match(t, "journal/*/connections/*") {
			path := filepath.Join(t.TempDir(), "arrival")
			if err := os.WriteFile(path, r.File(t, name), 0o600); err != nil {
				t.Fatal(err)
			}
			arrival, err := resource.LoadArrival(path)
			if err == nil {
				err = arrival.Save(path)
			}
			if err != nil {
				t.Fatal(err)
			}
			saved, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			Preserved(t, name, r.File(t, name), saved)
		}
	})
}
