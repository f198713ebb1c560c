package session

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"

	"google.golang.org/grpc/codes"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/wait"
)

// inspectionID is the format of the name under which the engine and the journal know the inspection of a PID.
const inspectionID = "inspection-%d"

// Inspect runs the source's preflight for an attempt, or outside any migration if a is zero. It sets c's callbacks and Relays.
func (t *Table) Inspect(ctx context.Context, a Attempt, c engine.SourceConfig) (engine.Inspection, error) {
	if a.Migration != "" {
		if _, err := t.find(a); err != nil {
			return engine.Inspection{}, err
		}
		t.hold(holdInspecting)
	}
	in, err := t.inspect(ctx, c, a.Migration)
	return in, convert.Status(codes.Internal, err)
}

func (t *Table) inspect(ctx context.Context, c engine.SourceConfig, migration string) (engine.Inspection, error) {
	pids := append([]int{c.PID}, c.Options.With...)
	unlock, err := t.locks.acquireAll(ctx, pids)
	if err != nil {
		return engine.Inspection{}, err
	}
	defer func() { unlock() }()
	for i, pid := range pids {
		if busy := t.Busy(pid, migration); i == 0 || busy != "" {
			if in, ok := t.QuickCheck(pid, busy); !ok {
				return in, nil
			}
		}
	}
	var last json.RawMessage
	c.Migration, c.Live = fmt.Sprintf(inspectionID, c.PID), t.Live
	c.Save = func(plan json.RawMessage) error {
		last = plan
		return t.journal.WritePlan(journal.Inspections, c.Migration, plan)
	}
	if !c.Checkpoint { // a checkpoint has no origin host to relay to
		c.Relays = t.Relays
	}
	in, err := t.config.Source.Inspect(ctx, c)
	switch {
	case err == nil:
		err = t.journal.RemovePlan(journal.Inspections, c.Migration)
	case last != nil: // the engine may not have undone everything
		t.undoInspection(c.Migration, last, unlock)
		unlock = func() {}
	}
	return in, err
}

// undoInspections rolls back the inspections during which an earlier agent died.
func (t *Table) undoInspections() error {
	plans, err := t.journal.Plans(journal.Inspections)
	for id, plan := range plans {
		var pid int
		if _, err := fmt.Sscanf(id, inspectionID, &pid); err != nil {
			return fmt.Errorf("inspection %s in the journal: %w", id, err)
		}
		unlock, err := t.locks.acquire(t.Alive, pid)
		if err != nil {
			return err
		}
		t.undoInspection(id, plan, unlock)
	}
	return err
}

// undoInspection rolls an inspection back and then calls unlock. After a failure it retries in the
// background, because the process may stay stopped until it succeeds.
func (t *Table) undoInspection(id string, plan json.RawMessage, unlock func()) {
	var m engine.Outgoing
	undo := func() (err error) {
		ctx, cancel := context.WithTimeout(t.Alive, t.Timing.Undo)
		defer cancel()
		if m == nil {
			m, err = t.config.Source.Recover(ctx, plan, func(plan json.RawMessage) error { return t.journal.WritePlan(journal.Inspections, id, plan) })
		}
		if err == nil {
			_, err = m.Resume(ctx)
		}
		if err == nil {
			err = t.journal.RemovePlan(journal.Inspections, id)
		}
		if err != nil {
			t.Log.Error("failed to roll back an inspection", logline.KeyMigration, id, logline.KeyError, err)
		}
		return err
	}
	if undo() == nil {
		unlock()
		return
	}
	t.Tasks.Go(func() {
		defer unlock()
		for n := 0; wait.Sleep(t.Alive, t.Backoff(n)) && undo() != nil; {
			n++
		}
	})
}

// processLocks lets one command at a time work on a process. The zero value is ready to use.
type processLocks struct {
	locked sync.Map // PID to a channel that unlocking closes
}

func (l *processLocks) held(pid int) bool {
	_, ok := l.locked.Load(pid)
	return ok
}

func (l *processLocks) acquire(ctx context.Context, pid int) (unlock func(), err error) {
	for ours := make(chan struct{}); ; {
		theirs, taken := l.locked.LoadOrStore(pid, ours)
		if !taken {
			return func() {
				l.locked.Delete(pid)
				close(ours)
			}, nil
		}
		select {
		case <-theirs.(chan struct{}):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// acquireAll takes the locks in ascending order, so that two commands cannot wait for each other.
func (l *processLocks) acquireAll(ctx context.Context, pids []int) (unlock func(), err error) {
	var held []func()
	unlock = func() {
		for _, release := range held {
			release()
		}
	}
	for _, pid := range slices.Compact(slices.Sorted(slices.Values(pids))) {
		release, err := l.acquire(ctx, pid)
		if err != nil {
			unlock()
			return nil, err
		}
		held = append(held, release)
	}
	return unlock, nil
}
