package agent

import (
	"testing"

	"github.com/pagurus-project/pagurus/agent/internal/workload"
	"github.com/pagurus-project/pagurus/migrate"
)

func TestSupervisedUnitGetsOnlyTheUnitCommand(t *testing.T) {
	owner := &workload.Found{Manager: workload.Systemd, Name: "db.service", PID: 7}
	got := ownerBlocker(SourceConfig{PID: 7}, owner, []migrate.Finding{{Code: migrate.CodeSupervised, Hint: "set Restart=no"}})
	if want := "migrate the unit with `migratectl move --unit db.service " + migrate.HintRoute + "`"; got.Code != migrate.CodeSupervised || got.Hint != want {
		t.Errorf("got %+v, want the hint %q", got, want)
	}
}
