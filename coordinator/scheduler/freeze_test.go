package scheduler_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/migrate"
)

// The clock is that of the bubble.
func TestReadersGiveWay(t *testing.T) {
	for _, tt := range []struct {
		name        string
		at          agenttest.Step
		takes, want time.Duration
	}{
		{"not before the freeze", agenttest.Freeze, time.Second, 0},
		{"before the decision", agenttest.Prepare, 7 * time.Millisecond, 7 * time.Millisecond},
		{"after it", agenttest.Run, 7 * time.Millisecond, 7 * time.Millisecond},
		{"not for long", agenttest.Run, time.Second, 100 * time.Millisecond},
		{"not when it runs again", agenttest.Dispose, time.Second, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			run(t, func(t *testing.T, x *fixture) {
				reached := make(chan struct{}, 1)
				x.world.OnStep(func(_ string, step agenttest.Step) {
					if step == tt.at {
						reached <- struct{}{}
						<-time.After(tt.takes)
					}
				})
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
