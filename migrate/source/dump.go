package source

import (
	"context"
	"errors"
	"fmt"

	"github.com/pagurus-project/pagurus/migrate/resource"
)

// takeImage reads the state of the stopped tree, except for memory and socket queues.
func (m *Migration) takeImage(ctx context.Context) error {
	targets := m.processes.Targets()
	if err := m.dump.CheckCode(targets); err != nil {
		return errors.Join(m.blocked(), err)
	}
	if err := m.dump.IdentifyRestarts(ctx, targets); err != nil {
		return err
	}
	if err := m.tree.mapScratch(ctx); err != nil {
		return err
	}
	var err error
	if m.image, err = m.dump.Dump(ctx, targets); err != nil {
		return fmt.Errorf("reading the process state: %w", err)
	}
	m.tree.withoutScratch(m.image)
	m.image.Addresses = m.config.Addresses
	return m.blocked()
}

// dumpConnections reads the sockets with connections, and what waits in others. The tree does
// not run any more.
func (m *Migration) dumpConnections(ctx context.Context) error {
	if err := m.dump.ConfirmEarly(); err != nil {
		return err
	}
	m.plan.Connections, m.plan.SocketFiles = resource.ToResume(m.image), resource.SocketFiles(m.image)
	m.plan.Looked, m.plan.Segments = resource.ToLookAt(m.image), resource.Segments(m.image)
	m.plan.IPC, m.plan.PosixMemory = resource.IPCOf(m.image), m.dump.PosixMemory()
	if p := &m.plan; len(p.Orphans)+len(p.Segments)+len(p.PosixMemory)+len(p.Connections)+len(p.SocketFiles)+len(p.Looked) > 0 || !p.IPC.Empty() {
		if err := m.save(); err != nil {
			return err
		}
	}
	err := m.dump.DumpQueues(ctx, func() error {
		m.plan.Looked = resource.ToLookAt(m.image)
		return m.save()
	})
	if err != nil {
		return err
	}
	if err := m.dump.CheckPassed(m.config.Addresses, m.pids()); err != nil {
		return err
	}
	if err := m.blocked(); err != nil {
		return err
	}
	if resource.HasPassed(m.image) {
		if err := m.notePassed(); err != nil {
			return err
		}
	}
	if err := m.dump.DumpDatagrams(); err != nil {
		return err
	}
	if err := m.dump.DumpConnections(); err != nil {
		return err
	}
	if m.plan.Dropped = m.dump.TakeDropped(m.image); len(m.plan.Dropped) == 0 {
		return nil
	}
	return m.save()
}

// notePassed does for sockets and locks of what is on its way in unix sockets, and known since these were
// looked at, what was done before for those of what the tree has open.
func (m *Migration) notePassed() error {
	if resource.HasPassedLocks(m.image) && !m.plan.Checkpoint {
		m.plan.Locks = locksOf(m.image)
		if err := m.save(); err != nil {
			return err
		}
		if err := resource.ReleasePassedLocks(m.image); err != nil {
			return err
		}
	}
	connections, looked := resource.ToResume(m.image), resource.ToLookAt(m.image)
	if len(connections) == len(m.plan.Connections) && len(looked) == len(m.plan.Looked) {
		return nil
	}
	m.plan.Connections, m.plan.Looked = connections, looked
	if err := m.save(); err != nil {
		return err
	}
	return m.network.BeginStaying()
}
