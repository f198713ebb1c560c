package scheduler_test

import (
	"testing"
	"testing/synctest"

	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
)

// A process runs at its destination, whose word of that is lost. Nothing leaves there meanwhile, be it that process or a child of it: if
// the host were fenced then, the first source would go on beside what has left.
func TestNothingMovesOnBeforeItHasArrived(t *testing.T) {
	run(t, func(t *testing.T, x *fixture) {
		heard := make(chan struct{})
		x.world.OnStep(func(host string, step agenttest.Step) {
			if host == "host-b" && step == agenttest.Running {
				<-heard
			}
		})
		x.await(x.create(migrate.Options{}), func(r migrate.Report) bool { return r.State == migrate.StateCommitted })
		synctest.Wait()
		x.world.AddProcess("host-b", 8)
		moveChild := func() string {
			r, err := x.s.Create(t.Context(), scheduler.Move{PID: 8, From: "host-b", To: "host-a"})
			if err != nil {
				t.Fatal(err)
			}
			return r.ID
		}
		begun := func(r migrate.Report) bool {
			return r.State != migrate.StatePending && r.State != migrate.StatePreflight
		}
		if r := x.await(moveChild(), begun); r.State != migrate.StateRefused || r.Blockers[0].Code != migrate.CodeBusy {
			t.Errorf("it is %s, with %v", r.State, r.Blockers)
		}
		again := moveChild()
		synctest.Wait()
		close(heard)
		if r := x.await(again, func(r migrate.Report) bool { return r.Settled }); r.State != migrate.StateDone {
			t.Errorf("when the word has come it is %s, with %v", r.State, r.Blockers)
		}
	})
}
