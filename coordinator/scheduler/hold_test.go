package scheduler_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestPoints: a migration comes to the points of its way, when so many entries are in the log.
func TestPoints(t *testing.T) {
	for outcome, want := range map[migrate.State]map[string]int{
		migrate.StateDone: {
			"before-begin": 0, "after-begin": 1, "before-reserve": 1, "after-reserve": 2, "frozen": 2, "prepared": 2, "before-commit": 2,
			"after-commit": 3, "before-running": 3, "after-running": 4, "before-end": 4, "after-end": 5, "before-forget": 5,
		},
		migrate.StateRehearsed: {"before-abort": 2, "after-abort": 3, "before-release": 3, "after-end": 4},
	} {
		run(t, func(t *testing.T, x *fixture) {
			got := make(map[string]int)
			x.hold = func(point string) {
				x.log.mu.Lock()
				defer x.log.mu.Unlock()
				if _, ok := want[point]; ok {
					got[point] = len(x.log.entries)
				}
			}
			x.settle(x.create(migrate.Options{Rehearse: outcome == migrate.StateRehearsed}), outcome)
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("%s: %s", outcome, diff)
			}
		})
	}
}
