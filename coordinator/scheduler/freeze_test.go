package scheduler_test

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// The clock is that of the bubble.
func TestReadersGiveWay(t *testing.T) {
	const late = "when it begins long after it was announced"
	for _, tt := range []struct {
		name        string
		at          agenttest.Step
		crowd       bool
		takes, want time.Duration
	}{
		{"not while it is copied", agenttest.Progress, true, time.Second, 0},
		{"when the freeze is about to begin", agenttest.Freeze, true, 7 * time.Millisecond, 7 * time.Millisecond},
		{"before the decision", agenttest.Prepare, true, 7 * time.Millisecond, 7 * time.Millisecond},
		{late, agenttest.Prepare, true, 7 * time.Millisecond, 7 * time.Millisecond},
		{"after it", agenttest.Run, true, 7 * time.Millisecond, 7 * time.Millisecond},
		{"not for long", agenttest.Run, true, time.Second, 150 * time.Millisecond},
		{"nor for one that does not begin", agenttest.Freeze, true, time.Second, 250 * time.Millisecond}, // after the lull
		{"not when it runs again", agenttest.Dispose, true, time.Second, 0},
		{"not one alone", agenttest.Run, false, time.Second, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			run(t, func(t *testing.T, x *fixture) {
				var first sync.Once
				reached := make(chan struct{})
				x.world.OnStep(func(_ string, step agenttest.Step) {
					if step == agenttest.Freeze && tt.name == late {
						<-time.After(time.Second)
					}
					if step == tt.at {
						first.Do(func() {
							close(reached)
							<-time.After(tt.takes)
						})
					}
				})
				if tt.crowd {
					for range 100 {
						x.s.GiveWay(t.Context())
					}
					<-time.After(time.Millisecond) // it is nobody's turn any more
				}
				id := x.create(migrate.Options{})
				<-reached
				synctest.Wait()
				began := time.Now()
				if x.s.GiveWay(t.Context()); time.Since(began) != tt.want {
					t.Errorf("he waits %v instead of %v", time.Since(began), tt.want)
				}
				x.settle(id, migrate.StateDone)
			})
		})
	}
}

// The handler of a report can still be running when the process resumes.
func TestLateReportDelaysNoReader(t *testing.T) {
	run(t, func(t *testing.T, x *fixture) {
		freeze, disposing, dispose := make(chan struct{}), make(chan struct{}), make(chan struct{})
		x.world.OnStep(func(_ string, step agenttest.Step) {
			if step == agenttest.Freeze {
				<-freeze
			}
			if step == agenttest.Dispose {
				close(disposing)
				<-dispose
			}
		})
		id := x.create(migrate.Options{})
		r := x.await(id, func(r migrate.Report) bool { return r.Progress != nil })
		synctest.Wait()
		x.log.afterRead.Store(new(func() {
			close(freeze)
			<-disposing
		}))
		if _, err := x.s.Report(t.Context(), &migratev1.ReportRequest{
			Ref: &migratev1.Ref{Migration: id, Epoch: r.Epoch}, Host: "host-a",
			Event: &migratev1.ReportRequest_Promised{Promised: &migratev1.Promised{}},
		}); err != nil {
			t.Error(err)
		}

		const readers = 100 // enough to be throttled, at 2,000 a second
		began := time.Now()
		for range readers {
			x.s.GiveWay(t.Context())
		}
		if waited, limit := time.Since(began), readers*time.Second/2000; waited > limit {
			t.Errorf("readers waited %v, want at most %v", waited, limit)
		}
		close(dispose)
		x.settle(id, migrate.StateDone)
	})
}
