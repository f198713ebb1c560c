package source

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
)

// takeImage reads the state of the stopped tree, except for memory and socket queues.
func (f *freeze) takeImage(ctx context.Context) error {
	if err := f.workload.checkOutsiders(ctx, 0); err != nil {
		return err
	}
	var err error
	if f.image, err = f.tree.readImage(ctx); err != nil {
		return errors.Join(f.blocked(), err)
	}
	f.image.Addresses = f.config.Addresses
	file.CheckLockFiles(f.dump, f.image)
	return f.blocked()
}

// readImage dumps a tree after stopForDump.
func (t *processTree) readImage(ctx context.Context) (*image.Image, error) {
	held, err := t.settle(ctx)
	if err != nil {
		return nil, err
	}
	var injected []int
	for i, p := range t.processes {
		if held[i].Target = p.Stopped; held[i].Baseline == nil || t.dump.Verify {
			injected = append(injected, i)
		}
	}
	t.misses = nil
	for _, h := range held {
		if h.Baseline == nil {
			t.misses = append(t.misses, migrate.FastPathMiss{PID: h.PID, Cause: h.Miss})
		}
	}
	t.provenCount = len(held) - len(t.misses)
	if t.dump.Verify {
		if err := mm.VerifySpaces(t.dump, held); err != nil {
			return nil, err
		}
	}
	if err := t.mapScratchIn(ctx, injected); err != nil {
		return nil, err
	}
	taken, err := lifecycle.Dump(ctx, t.dump, held)
	if err != nil {
		return nil, fmt.Errorf("reading the process state: %w", err)
	}
	t.withoutScratch(taken, injected)
	return taken, nil
}

// settle readies the threads that ptrace has to read, and returns the processes as they then are.
func (t *processTree) settle(ctx context.Context) ([]kind.Held, error) {
	if t.allProven() {
		return t.observed, nil
	}
	if t.observed == nil {
		if err := t.identifyCalls(ctx, t.processes); err != nil {
			return nil, err
		}
		return t.observe(), nil
	}
	var unproven tracee.Tree
	for i, h := range t.observed {
		if isUnproven(h) {
			unproven = append(unproven, t.processes[i])
		}
	}
	err := t.thawSome(ctx, unproven)
	if err == nil {
		err = t.leaveVDSO(ctx, unproven)
	}
	if err == nil {
		err = t.identifyCalls(ctx, unproven)
	}
	for _, p := range unproven {
		t.observed[slices.Index(t.processes, p)].Seen = t.dump.Witness.ObserveParked(p.PID)
	}
	return t.observed, err
}

func (t *processTree) identifyCalls(ctx context.Context, stopped tracee.Tree) error {
	if err := task.CheckCode(t.dump, stopped.Targets()); err != nil || t.dump.Inspect {
		return err
	}
	return task.IdentifyRestarts(ctx, t.dump, stopped.Targets())
}

// dumpConnections completes the image with connections and socket queues. The tree is frozen.
func (m *Migration) dumpConnections(ctx context.Context) error {
	err := lifecycle.DumpFrozen(ctx, m.dump, m.pids(), dumpJournal{m})
	if errors.Is(err, lifecycle.ErrBlocked) {
		return m.blocked()
	}
	return err
}

// dumpJournal implements [lifecycle.Journal] with the migration's undo journal.
type dumpJournal struct{ m *Migration }

func (j dumpJournal) SaveCleanup(c *lifecycle.Cleanup) error {
	p := &j.m.plan
	p.Connections, p.Looked, p.Dropped = c.Connections, c.Peeked, c.Dropped
	p.SocketFiles, p.Segments, p.IPC, p.PosixMemory = c.SocketFiles, c.Segments, c.IPC, c.PosixMemory
	if len(p.Orphans)+len(p.Connections)+len(p.Looked)+len(p.Dropped)+len(p.SocketFiles)+len(p.Segments)+len(p.PosixMemory) == 0 && p.IPC.Empty() {
		return nil
	}
	return j.m.save()
}

func (j dumpJournal) SaveLocks(m *image.Image) error {
	j.m.plan.Locks = locksOf(m)
	return j.m.save()
}

func (j dumpJournal) HoldPackets() error { return j.m.network.BeginStaying() }
