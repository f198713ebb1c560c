package workload

import (
	"encoding/json"
	"errors"
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/group"
	"github.com/pagurus-project/pagurus/internal/compat"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// An upgraded agent recovers a workload's undo journal and saves it again without losing a value.
// Each manager's package checks its own configuration, which is opaque here.
func TestReleasedPlans(t *testing.T) {
	for _, kind := range []string{"container", "group", "unit"} {
		files := "journal-" + kind + "/*/migrations/*"
		t.Run(kind, compat.Gate{Files: files, Since: compat.Third, Check: checkReleasedPlan, Breaks: []compat.Break{
			compat.DroppedFrom("managed"),
			compat.DroppedFrom("instance"),
			compat.DroppedFrom("engine").In(files + "-source.json"),
			compat.DroppedFrom("engine").In(files + "-target.json"),
			{Old: `"managed":`, New: `"renamed":`, Want: "has no workload"},
		}}.Run)
	}
}

func checkReleasedPlan(t testing.TB, r compat.Release, name string) {
	var entry struct {
		Side migrate.Side
		Plan json.RawMessage
	}
	if err := json.Unmarshal(r.File(t, name), &entry); err != nil {
		t.Fatal(err)
	}
	reencode := reencodePlan[target.Plan]
	if entry.Side == migrate.SideSource {
		reencode = reencodePlan[source.Plan]
	}
	var saved json.RawMessage
	plans := plansIn(entry.Plan)
	for i, save := range group.Savers(plans, func(data json.RawMessage) error { saved = data; return nil }) {
		stored, err := engine.DecodePlan[storedPlan](plans[i])
		if err != nil || stored.Managed == nil {
			t.Fatalf("%s has no workload (error: %v)", name, err)
		}
		var m migration
		enginePlan, err := reencode(stored.Engine)
		if err := errors.Join(err, m.recover(NewManagers(), stored, save), m.saveEngine(enginePlan)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
	}
	compat.Preserved(t, name, entry.Plan, saved)
}

func reencodePlan[P any](stored json.RawMessage) (json.RawMessage, error) {
	p, err := engine.DecodePlan[P](stored)
	if err != nil {
		return nil, err
	}
	return json.Marshal(p)
}
