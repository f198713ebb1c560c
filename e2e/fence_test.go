package e2e

import (
	"context"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestFence: an agent is lost after the decision, and does not come back until an operator has fenced its host. Then it takes away what it has.
func TestFence(t *testing.T) {
	testenv.Long(t)
	for _, tt := range []struct {
		lost, point, risk string
		outcome           migrate.State
	}{
		{"host-b", "committing", "there will be TWO copies", migrate.StateReverted},
		{"host-b", "arriving", "there will be TWO copies", migrate.StateReverted},
		{"host-a", "disposing", "do not thaw it", migrate.StateDone},
	} {
		t.Run(tt.point, func(t *testing.T) {
			f := newFault(t, tt.lost, tt.point)
			f.begin()
			f.await("the migration to be held", f.isHeld)
			back := f.lose()
			f.await("the migration to wait for "+tt.lost, func() bool {
				var r migrate.Report
				f.ask(&r, "show", f.id)
				return len(r.Awaits) == 1 && r.Awaits[0] == tt.lost
			})
			out, _ := f.command("fence", tt.lost, "--json=false").CombinedOutput() // with exit code 2
			if !strings.Contains(string(out), tt.risk) || !strings.Contains(string(out), "--yes") {
				t.Errorf("without --yes it says %s", out)
			}
			f.ask(new(any), "fence", tt.lost, "--yes")
			if r := settled(f.ctx, t, f.id); r.State != tt.outcome {
				t.Errorf("it is %s: %s", r.State, r.Reason)
			}
			back()
			f.await("one copy to be left", func() bool {
				copies, err := f.process.Copies()
				return err == nil && len(copies) == 1
			})
			f.judge([]migrate.State{tt.outcome})
			f.end()
		})
	}
}

// lose kills the agent that is held, and has no other one start until back is called.
func (f *fault) lose() (back func()) {
	f.t.Helper()
	agent := f.held
	f.held = nil
	if err := agent.Stop(f.ctx); err != nil { // it does not hear that, and is killed in the end
		f.t.Fatal(err)
	}
	back = func() {
		ctx := context.WithoutCancel(f.ctx)
		if pid, _ := agent.PID(ctx); pid == 0 {
			if err := agent.Start(ctx); err != nil {
				f.t.Error(err)
			}
		}
	}
	f.t.Cleanup(back)
	return back
}
