package source

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// Before the freeze a tree is stopped briefly: for preflight, to start dirty tracking, to pre-stage
// connections, and for a freeze that is tried again. A stopLog accounts for all of these.
type stopLog struct {
	mu             sync.Mutex
	longest, total time.Duration
	preflight      time.Duration // the stop in which the inventory was taken
	kernelState    time.Duration // what preflight predicts for the freeze without its pages
	estimate       time.Duration // of the downtime, when the freeze began
}

func (l *stopLog) add(stop time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.longest, l.total = max(l.longest, stop), l.total+stop
}

func (l *stopLog) addTo(phases map[string]float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, d := range map[string]time.Duration{migrate.KeyLongestEarlierStop: l.longest, migrate.KeyEarlierStops: l.total, migrate.KeyEstimate: l.estimate} {
		if d > 0 {
			phases[key] = milliseconds(d)
		}
	}
}

// withinLimit ends the context of a strict migration's stop, which began at start, early enough for the
// process to run again within the limit. Its cause is then ErrDowntime.
func (m *Migration) withinLimit(ctx context.Context, start time.Time) (context.Context, context.CancelFunc) {
	if !m.config.Options.Strict {
		return ctx, func() {}
	}
	allowed := m.config.Options.MaxDowntime
	return context.WithDeadlineCause(ctx, start.Add(max(allowed-decisionTakes, allowed/2)), ErrDowntime)
}

// overLimit is the error of a stop that withinLimit has ended.
func (m *Migration) overLimit(step string, stopped time.Duration) error {
	const hint = "raise --max-downtime or omit --strict"
	err := fmt.Errorf("%w: %s was not finished when the process had been frozen for %v, and the limit is %v",
		ErrDowntime, step, stopped.Round(100*time.Microsecond), m.config.Options.MaxDowntime)
	if m.dump.Inspect {
		return &BlockedError{[]migrate.Finding{migrate.Findingf(migrate.CodeDowntimeLimit, hint, "%v", err)}}
	}
	return fmt.Errorf("%w; %s", err, hint)
}
