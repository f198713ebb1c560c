package systemd

import (
	"encoding/json"
	"testing"

	"github.com/pagurus-project/pagurus/internal/compat"
)

func TestReleasedSpec(t *testing.T) {
	compat.SpecGate[unitSpec]("journal-unit", Manager{}.Name()).Run(t)
}

func TestReleasedFrozenState(t *testing.T) {
	compat.Gate{
		Files: "journal-unit/*/migrations/*-target.json",
		Since: compat.Third,
		Check: func(t testing.TB, r compat.Release, name string) {
			var entry struct {
				Plan struct {
					Managed struct{ State [1]json.RawMessage }
				}
			}
			if err := json.Unmarshal(r.File(t, name), &entry); err != nil {
				t.Fatal(err)
			}
			compat.RoundTrip[frozenState](t, name, entry.Plan.Managed.State[0])
		},
		Breaks: []compat.Break{compat.Dropped},
	}.Run(t)
}
