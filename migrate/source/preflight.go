package source

import (
	"time"
)

// A preflight is what an inspection leaves for the migration that may follow it.
type preflight struct {
	start  uint64        // of the process
	stop   time.Duration // how long it was stopped
	freeze time.Duration // the predicted downtime without pages
	base   []byte        // see image.Base
}

// preflightLasts is how long after an inspection a migration counts it as its preflight.
const preflightLasts = time.Minute

// notePreflight remembers the latest inspection of a process.
func (h *Host) notePreflight(pid int, p *preflight) {
	h.inspected.Store(pid, p)
	time.AfterFunc(preflightLasts, func() { h.inspected.CompareAndDelete(pid, p) })
}

// takePreflight starts the stop log with the inspection that preceded the migration, and returns its base image.
func (m *Migration) takePreflight() (base []byte) {
	known, _ := m.host.inspected.LoadAndDelete(m.config.PID)
	p, ok := known.(*preflight)
	if !ok || p.start != m.processes[0].Start {
		return nil
	}
	m.stops.preflight, m.stops.kernelState = p.stop, p.freeze
	m.stops.add(p.stop)
	if m.config.Checkpoint {
		return nil
	}
	return p.base
}
