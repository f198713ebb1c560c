package compat

import (
	"os"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/resource"
)

// The destination's pending post-commit actions survive an upgrade of the agent.
func TestReleasedArrival(t *testing.T) {
	Gate{
		Files: "journal*/*/connections/*",
		Check: func(t testing.TB, r Release, name string) {
			path := r.TempFile(t, name)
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
		},
		Breaks: []Break{{Old: "Names", New: "Other", Want: ".Other is"}}, // a CBOR key must keep its length
	}.Run(t)
}
