package source

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/pageserver"
)

// gauges are what others may look at while the migration runs.
type gauges struct {
	mu       sync.Mutex
	measured Measured
	pace     precopy.Pace
	round    uint32 // the present one
	stream   uint32 // which that is of the sender's
	pages    uint64 // that it has to carry

	connections  int           // TCP connections that the freeze is expected to recreate
	inspected    time.Time     // when preflight began
	sharedMemory time.Duration // that it is expected to spend comparing shared memory
}

// Measured tells what the migration has cost so far. It may be called at any time.
func (m *Migration) Measured() Measured {
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	c := m.gauges.measured
	c.Rounds, c.PhasesMS = slices.Clone(c.Rounds), maps.Clone(c.PhasesMS)
	m.stops.addTo(c.PhasesMS)
	return c
}

// spent notes how long a phase took.
func (m *Migration) spent(phase string, took time.Duration) {
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	m.gauges.measured.PhasesMS[phase] += milliseconds(took)
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func (m *Migration) noteRoundLocked(stats pageserver.RoundStats, took time.Duration, frozen bool) {
	total := m.stream.progress().Total
	c := &m.gauges.measured
	c.Bytes, c.WireBytes = total.Bytes, total.WireBytes
	c.Rounds = append(c.Rounds, migrate.Round{
		N: int(stats.N), Pages: stats.Pages + m.stream.ahead.Pages, Bytes: stats.Bytes + m.stream.ahead.Bytes, WireBytes: stats.WireBytes + m.stream.ahead.WireBytes,
		MS: milliseconds(took), Frozen: frozen, Throttle: m.tree.throttle.level(),
	})
	m.stream.ahead = pageserver.Counters{}
}

// tellProgress tells events of progress until the returned function is called.
func (m *Migration) tellProgress(events Events) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		ticker := time.NewTicker(progressEvery)
		defer ticker.Stop()
		last, at := m.stream.progress().Total.Bytes, time.Now()
		for {
			select {
			case <-ctx.Done():
				return
			case now := <-ticker.C:
				p := m.storage.addProgress(m.progress(now))
				p.RateBytes = float64(p.Bytes-last) / now.Sub(at).Seconds()
				last, at = p.Bytes, now
				events.Progress(p)
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

func (m *Migration) progress(now time.Time) migrate.Progress {
	sent := m.stream.progress()
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	left := m.estimateLocked(now)
	inRound := sent.Round.Pages
	if sent.N != m.gauges.stream { // the sender has not begun with it
		inRound = 0
	}
	return migrate.Progress{
		Round: int(m.gauges.round), RoundPages: m.gauges.pages, RoundSent: inRound,
		Bytes: sent.Total.Bytes, WireBytes: sent.Total.WireBytes,
		DirtyRateBytes: m.gauges.pace.DirtyRate(), EstimateMS: milliseconds(left), Throttle: m.tree.throttle.level(),
	}
}
