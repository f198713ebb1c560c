package source

import (
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
)

const (
	// connectionCost is the downtime of a TCP connection that is recreated in the freeze.
	connectionCost = 75 * time.Microsecond
	// A connection that was idle this long is expected to stay so until the freeze.
	idlePeriod = 200 * time.Millisecond
)

// idleAfter is how long a connection must have been silent to be connected before the freeze. With many
// connections the freeze is further away, but silence since the migration began is enough.
func idleAfter(connections int, sincePreflight time.Duration) time.Duration {
	const perConnection = 300 * time.Microsecond
	return max(idlePeriod, min(time.Duration(connections)*perConnection, sincePreflight))
}

// predictFreeze estimates the downtime without pages from the time that preflight took to read the kernel
// state. A freeze reads the same and restores it. The ratios are fitted to the rows of the benchmark.
// A proven process is cheap to read, but its main thread is still restored in the freeze.
func predictFreeze(read time.Duration, processes int) time.Duration {
	const ratio, decision, perProcess = 1.6, 2 * time.Millisecond, 400 * time.Microsecond
	return time.Duration(ratio*float64(read)) + decision + time.Duration(processes)*perProcess
}

// estimateLocked is the downtime if the tree were frozen now. The caller holds gauges.mu.
func (m *Migration) estimateLocked(now time.Time) time.Duration {
	pace := &m.gauges.pace
	left, known := pace.Estimate(now)
	if !known || m.stops.preflight == 0 {
		return left
	}
	return pace.Remainder(left) + m.stops.kernelState + m.gauges.sharedMemory + time.Duration(m.gauges.connections)*connectionCost
}

// noteEstimate records the last estimate for the report.
func (m *Migration) noteEstimate() {
	m.gauges.mu.Lock()
	estimate := m.estimateLocked(time.Now())
	m.gauges.mu.Unlock()
	m.stops.mu.Lock()
	defer m.stops.mu.Unlock()
	m.stops.estimate = estimate
}

// notePrestaged removes idle pre-staged connections from the estimate.
func (m *Migration) notePrestaged(early *image.Early) {
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	m.gauges.connections = max(m.gauges.connections, len(early.Connections)) - len(early.Connections)
}
