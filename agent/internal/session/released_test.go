package session

import (
	"encoding/json"
	"path"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/internal/compat"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// An upgraded agent reads everything that a release recorded about a migration in progress.
func TestReleasedJournal(t *testing.T) {
	compat.Gate{
		Files: "journal/*/migrations/*.json",
		Check: func(t testing.TB, r compat.Release, name string) {
			e := readReleasedEntry(t, r, name)
			if e.Side == migrate.SideSource {
				e.Plan = reencodePlan[source.Plan](t, e.Plan)
			} else {
				e.Plan = reencodePlan[target.Plan](t, e.Plan)
			}
			compat.Preserved(t, name, r.File(t, name), e)
		},
		Breaks: []compat.Break{
			compat.DroppedFrom("measured"),
			compat.DroppedFrom("plan").In("journal/*/migrations/*-source.json"),
			compat.DroppedFrom("plan").In("journal/*/migrations/*-target.json"),
			{Old: `"phase":"`, New: `"phase":"dropped-`, Want: "not a valid version"},
		},
	}.Run(t)
}

func TestReleasedEntryKeys(t *testing.T) {
	compat.Gate{
		Files: "entry-keys.txt",
		Since: compat.Third,
		Check: func(t testing.TB, r compat.Release, name string) {
			for key := range strings.FieldsSeq(string(r.File(t, name))) {
				decoder := json.NewDecoder(strings.NewReader(`{"` + key + `":null}`))
				decoder.DisallowUnknownFields()
				if err := decoder.Decode(new(entry)); err != nil {
					t.Errorf("a journal entry has lost a key: %v", err)
				}
			}
		},
		Breaks: []compat.Break{{Old: "outcome", New: "dropped", Want: `"dropped"`}},
	}.Run(t)
}

// Package workload checks the plans in these entries.
func TestReleasedWorkloadEntries(t *testing.T) {
	compat.Gate{
		Files: "journal-*/*/migrations/*.json",
		Since: compat.Third,
		Check: func(t testing.TB, r compat.Release, name string) {
			compat.Preserved(t, name, r.File(t, name), readReleasedEntry(t, r, name))
		},
		Breaks: []compat.Break{compat.Dropped},
	}.Run(t)
}

// readReleasedEntry opens a copy of the journal that holds an entry, as if the host had not rebooted since.
func readReleasedEntry(t testing.TB, r compat.Release, name string) entry {
	t.Helper()
	j, unlock, err := journal.Open(r.TempDir(t, path.Dir(path.Dir(name))))
	if err != nil {
		t.Fatal(err)
	}
	defer unlock()
	if err := json.Unmarshal(r.File(t, name), &struct{ Boot *string }{&j.Boot}); err != nil {
		t.Fatal(err)
	}
	entries, err := readEntries(j)
	if err != nil || len(entries) != 1 {
		t.Fatalf("%s: read %d entries, error %v", name, len(entries), err)
	}
	return entries[0]
}

func reencodePlan[P any](t testing.TB, stored json.RawMessage) json.RawMessage {
	t.Helper()
	plan, err := engine.DecodePlan[P](stored)
	if err == nil {
		stored, err = json.Marshal(plan)
	}
	if err != nil {
		t.Fatal(err)
	}
	return stored
}
