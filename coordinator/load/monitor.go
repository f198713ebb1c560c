// Package load has hosts measured while its server leads and somebody asks: one measurement serves all who do. It lives in the leader's
// memory, never in the log. All methods may be called from any goroutine.
package load

import (
	"context"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

// glance is the window after a pause, when somebody waits for a first answer.
const glance = time.Second

// A Monitor has the latest measurement. Nobody may write to one that he has got.
type Monitor struct {
	measure  func(ctx context.Context, window time.Duration) api.Load
	interval func() time.Duration
	wanted   chan struct{} // has something while somebody waits

	mu     sync.Mutex
	latest api.Load
	next   chan struct{} // closed when there is a later one
}

// NewMonitor makes one, which does nothing until Lead.
func NewMonitor(measure func(ctx context.Context, window time.Duration) api.Load, interval func() time.Duration) *Monitor {
	return &Monitor{measure: measure, interval: interval, wanted: make(chan struct{}, 1), next: make(chan struct{})}
}

// Lead measures on demand until ctx ends.
func (m *Monitor) Lead(ctx context.Context) {
	for last := (time.Time{}); ; {
		select {
		case <-ctx.Done():
			return
		case <-m.wanted:
		}
		window := m.interval()
		if time.Since(last) >= window {
			window = min(window, glance)
		}
		over := time.After(window)
		load := m.measure(ctx, window)
		if ctx.Err() != nil {
			return // it was cut short
		}
		m.mu.Lock()
		select {
		case <-m.wanted: // by one who gets this one
		default:
		}
		close(m.next)
		m.latest, m.next = load, make(chan struct{})
		m.mu.Unlock()
		select {
		case <-ctx.Done():
		case <-over: // if no host can be asked, a measurement takes no time
		}
		last = time.Now()
	}
}

// Recent returns a measurement that is no older than the interval.
func (m *Monitor) Recent(ctx context.Context) (api.Load, error) {
	return m.After(ctx, time.Now().Add(-m.interval()))
}

// After returns the latest measurement as soon as one has ended after t. It fails only if ctx ends, which has to when Lead does.
func (m *Monitor) After(ctx context.Context, t time.Time) (api.Load, error) {
	for ctx.Err() == nil {
		m.mu.Lock()
		latest, next := m.latest, m.next
		if latest.At.After(t) {
			m.mu.Unlock()
			return latest, nil
		}
		select {
		case m.wanted <- struct{}{}:
		default:
		}
		m.mu.Unlock()
		select {
		case <-ctx.Done():
		case <-next:
		}
	}
	return api.Load{}, ctx.Err()
}
