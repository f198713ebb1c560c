package compat

import (
	"encoding/json"
	"testing"
)

// SpecGate checks that S, a workload manager's configuration, keeps every value in the journals of a recorded directory.
func SpecGate[S any](dir, manager string) Gate {
	type member struct {
		Managed struct {
			Instance struct {
				Manager string
				Spec    json.RawMessage
			}
		}
	}
	check := func(t testing.TB, r Release, name string) {
		var entry struct {
			Plan struct {
				member
				Group []member
			}
		}
		if err := json.Unmarshal(r.File(t, name), &entry); err != nil {
			t.Fatal(err)
		}
		members := entry.Plan.Group
		if len(members) == 0 {
			members = append(members, entry.Plan.member)
		}
		for _, m := range members {
			if got := m.Managed.Instance.Manager; got != manager {
				t.Fatalf("%s names the manager %q, not %q", name, got, manager)
			}
			RoundTrip[S](t, name+": spec", m.Managed.Instance.Spec)
		}
	}
	return Gate{Files: dir + "/*/migrations/*.json", Since: Third, Check: check, Breaks: []Break{
		DroppedFrom("spec"),
		{Old: `"manager":"`, New: `"manager":"old-`, Want: "names the manager"},
	}}
}
