package target

import (
	"os"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/pidspace"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

func TestUnitPIDs(t *testing.T) {
	limit, err := pidspace.Limit()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		pid  func() int
		hint string // empty: no blocker
	}{
		{"a thread of the agent", testenv.IdleThread, ""},
		{"the agent's PID", os.Getpid, "restart"},
		{"above the limit", func() int { return limit }, "kernel.pid_max"},
	} {
		pid := tt.pid()
		c := &kind.Check{Findings: new(kind.Findings), Ctx: t.Context(), Image: &image.Image{Processes: make([]image.Process, 1)}}
		c.Image.Processes[0].PID, c.Image.Processes[0].Threads = pid, []image.Thread{{TID: pid}}
		checkUnitPIDs(c)
		if tt.hint == "" && len(c.Blockers) > 0 ||
			tt.hint != "" && (len(c.Blockers) != 1 || c.Blockers[0].Code != migrate.CodePIDTaken || !strings.Contains(c.Blockers[0].Hint, tt.hint)) {
			t.Errorf("%s: blockers %v, want the hint %q", tt.name, c.Blockers, tt.hint)
		}
	}
}
