package target_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// The downtime cannot be met, so only the limit ends pre-copy. The wait for arming or hooks must not add rounds to it.
func TestRoundLimitWithWait(t *testing.T) {
	host := newSource(t)
	for _, limit := range []int{1, 2, 4} {
		t.Run(fmt.Sprint(limit), func(t *testing.T) {
			w, waits := startWorkload(t, "memory", "-size", "8MiB", "-rate", "1000", "-threads", "1"), 0
			beforeFreeze = func() { waits++ }
			defer func() { beforeFreeze = nil }()
			rounds := 0
			for _, r := range move(t, host, w.pid, migrate.Options{MaxRounds: limit, MaxDowntime: time.Nanosecond}.WithDefaults()).measured.Rounds {
				if !r.Frozen {
					rounds++
				}
			}
			w.ask()
			if rounds != limit || waits != 1 {
				t.Errorf("%d pre-copy rounds and %d waits, want %d and 1", rounds, waits, limit)
			}
		})
	}
}
