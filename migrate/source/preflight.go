package source

import (
	"context"
	"errors"
	"time"

	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/task"
)

// A preflight is what an inspection leaves for the migration that may follow it.
type preflight struct {
	start          uint64        // of the process
	longest, total time.Duration // of its stops
	freeze         time.Duration // the predicted downtime without pages
	base           []byte        // see image.Base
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
	m.stops.mu.Lock()
	defer m.stops.mu.Unlock()
	m.stops.preflight, m.stops.kernelState = p.total, p.freeze
	m.stops.longest, m.stops.total = p.longest, p.total
	if m.config.Checkpoint {
		return nil
	}
	return p.base
}

// takeInventory reads the tree's kernel state, and keeps what a migration can use of it.
func (m *Migration) takeInventory(ctx context.Context) (inventory *image.Image, err error) {
	if err := m.tree.follow(); err != nil { // a layout leaves out some untracked processes
		return nil, err
	}
	defer freezer.KeepQuiet(quietAtMost)()
	start := time.Now()
	if inventory = m.tree.inspectInSlices(ctx); inventory == nil {
		if inventory, err = m.inspectStopped(ctx); err != nil {
			return nil, err
		}
		start = m.tree.stopped
	}
	p := &preflight{start: m.processes[0].Start, longest: m.stops.longest, total: m.stops.total, freeze: predictFreeze(time.Since(start), m.dump.Sliced)}
	p.base, _ = inventory.Renumbered(ns.Own(m.dump)).EncodeBase() // or the freeze sends the full image
	m.host.notePreflight(m.config.PID, p)
	return inventory, nil
}

// inspectStopped takes the inventory in one stop of the whole tree.
func (m *Migration) inspectStopped(ctx context.Context) (*image.Image, error) {
	var inventory *image.Image
	late := false
	err := m.tree.standing(ctx, func() error {
		ctx, cancel := m.withinLimit(ctx, m.tree.stopped)
		defer cancel()
		err := task.CheckCode(m.dump, m.processes.Targets())
		if err == nil {
			err = m.tree.mapScratch(ctx)
		}
		if err == nil {
			inventory, err = lifecycle.Dump(ctx, m.dump, m.processes.Targets())
		}
		late = err != nil && errors.Is(context.Cause(ctx), ErrDowntime)
		return err
	})
	if late { // the freeze would have to read the same
		err = m.overLimit("preflight", time.Since(m.tree.stopped))
	}
	if err != nil {
		return nil, err
	}
	m.tree.withoutScratch(inventory)
	return inventory, nil
}
