package source

import (
	"context"
	"errors"
	"fmt"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
)

// takeImage reads the state of the stopped tree, except for memory and socket queues.
func (m *Migration) takeImage(ctx context.Context) error {
	if err := m.checkOutsiders(ctx, 0); err != nil {
		return err
	}
	targets := m.processes.Targets()
	if err := task.CheckCode(m.dump, targets); err != nil {
		return errors.Join(m.blocked(), err)
	}
	if err := task.IdentifyRestarts(ctx, m.dump, targets); err != nil {
		return err
	}
	if err := m.tree.mapScratch(ctx); err != nil {
		return err
	}
	var err error
	if m.image, err = lifecycle.Dump(ctx, m.dump, targets); err != nil {
		return fmt.Errorf("reading the process state: %w", err)
	}
	m.tree.withoutScratch(m.image)
	m.image.Addresses = m.config.Addresses
	return m.blocked()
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
