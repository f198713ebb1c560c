package workload

import (
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
)

func TestSupervisedUnitGetsOnlyTheUnitCommand(t *testing.T) {
	owner := &sandbox.Found{Prefix: migrate.UnitPrefix, Name: "db.service", PID: 7}
	got := ownerBlocker(engine.SourceConfig{PID: 7}, owner, []migrate.Finding{{Code: migrate.CodeSupervised, Hint: "set Restart=no"}})
	if want := "migrate the unit with `migratectl move --unit db.service " + migrate.HintRoute + "`"; got.Code != migrate.CodeSupervised || got.Hint != want {
		t.Errorf("got %+v, want the hint %q", got, want)
	}
}
