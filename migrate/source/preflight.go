package source

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
)

// A Preflight is what an inspection leaves for the migration that may follow it.
type Preflight struct {
	Start          uint64 // of the process
	Began          time.Time
	Longest, Total time.Duration // of its stops
	Freeze         time.Duration // the predicted downtime without pages and connections
	Connections    int           // of TCP
	Base           []byte        // see image.Base
}

// preflightLasts is how long after an inspection a migration counts it as its preflight.
const preflightLasts = time.Minute

// Preflights holds the latest Preflight of each process for a minute. Any goroutine may use it.
type Preflights struct{ byPID sync.Map }

// Put stores a Preflight, which may be nil.
func (all *Preflights) Put(pid int, p *Preflight) {
	all.byPID.Store(pid, p)
	time.AfterFunc(preflightLasts, func() { all.byPID.CompareAndDelete(pid, p) })
}

// Take removes the Preflight of a process and returns it, or nil.
func (all *Preflights) Take(pid int) *Preflight {
	known, _ := all.byPID.LoadAndDelete(pid)
	p, _ := known.(*Preflight)
	return p
}

// takePreflight starts the stop log with the inspection that preceded the migration, and returns its base image.
func (m *Migration) takePreflight() (base []byte) {
	p := m.host.Preflights.Take(m.config.PID)
	if p == nil || p.Start != m.processes[0].Start {
		return nil
	}
	m.gauges.mu.Lock()
	m.gauges.connections, m.gauges.inspected = p.Connections, p.Began
	m.gauges.mu.Unlock()
	m.stops.mu.Lock()
	defer m.stops.mu.Unlock()
	m.stops.preflight, m.stops.kernelState = p.Total, p.Freeze
	m.stops.longest, m.stops.total = p.Longest, p.Total
	if m.config.Checkpoint {
		return nil
	}
	return p.Base
}

// takeInventory reads the tree's kernel state, and keeps what a migration can use of it.
func (m *Migration) takeInventory(ctx context.Context) (inventory *image.Image, err error) {
	began := time.Now()
	if err := m.tree.follow(); err != nil { // a layout leaves out some untracked processes
		return nil, err
	}
	defer freezer.KeepQuiet(quietAtMost)()
	if err := m.tree.track(ctx); err != nil {
		return nil, err
	}
	m.dump.NoteLinks(m.pids())
	if err := errors.Join(mm.RefreshSpaces(m.dump, m.pids()), m.tree.awaitEnded(ctx)); err != nil {
		return nil, err
	}
	if inventory, err = m.inspectStopped(ctx); err != nil {
		return nil, err
	}
	p := &Preflight{Start: m.processes[0].Start, Longest: m.stops.longest, Total: m.stops.total, Freeze: predictFreeze(time.Since(m.tree.stopped), len(m.processes))}
	p.Began, p.Connections = began, netsock.CountConnections(inventory)
	p.Base, _ = inventory.Renumbered(ns.Own(m.dump)).EncodeBase() // or the freeze sends the full image
	m.host.Preflights.Put(m.config.PID, p)
	return inventory, nil
}

// inspectStopped takes the inventory in one stop of the whole tree.
func (m *Migration) inspectStopped(ctx context.Context) (*image.Image, error) {
	var inventory *image.Image
	late := false
	m.tree.prepareThaw()
	err := m.tree.standingBy(ctx, m.tree.stopForDump, func() (err error) {
		ctx, cancel := m.withinLimit(ctx, m.tree.stopped)
		defer cancel()
		inventory, err = m.tree.readImage(ctx)
		late = err != nil && errors.Is(context.Cause(ctx), ErrDowntime)
		return err
	})
	if late { // the freeze would have to read the same
		err = m.overLimit("preflight", time.Since(m.tree.stopped))
	}
	return inventory, err
}
