package source

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/parasite"
)

// releaseLocks releases the tree's file locks so that the destination can take them. Only record locks and
// leases need injected calls, so a proven process without them stays frozen.
func (t *processTree) releaseLocks(ctx context.Context) error {
	if !file.HasLocks(t.image) || t.plan.Checkpoint {
		return nil
	}
	locks := locksOf(t.image)
	if !file.HasLocks(locks) {
		return nil
	}
	leased := func(d image.Descriptor) bool {
		return slices.ContainsFunc(locks.Files[d.File].Locks, func(l image.Lock) bool { return l.Kind == image.LockLease })
	}
	var injected []int
	var holders tracee.Tree
	for i := range locks.Processes {
		if p := &locks.Processes[i]; len(p.Locks) > 0 || slices.ContainsFunc(p.Descriptors, leased) {
			injected, holders = append(injected, i), append(holders, t.processes[i])
		}
	}
	if len(injected) == 0 {
		t.plan.Locks = locks
		if err := t.save(); err != nil {
			return err
		}
		return file.ReleaseDescriptionLocks(t.image)
	}
	if err := t.thawSome(ctx, holders); err != nil {
		return err
	}
	t.plan.Locks = locks
	if err := t.mapScratchIn(ctx, injected); err != nil { // saves the journal
		return err
	}
	return file.ReleaseLocks(ctx, locks, t.processes.Targets())
}

// retakeLocks takes file locks back that were released for the destination.
// taken are those that somebody else has kept for too long: without them the
// process runs on all the same.
func (t *processTree) retakeLocks(ctx context.Context) (taken []error, err error) {
	if t.plan.Locks == nil {
		return nil, nil
	}
	var left []*parasite.Process
	locks := *t.plan.Locks
	locks.Processes = nil
	for _, p := range t.processes {
		at := slices.IndexFunc(t.plan.Locks.Processes, func(l image.Process) bool { return l.PID == p.PID })
		if at < 0 || p.Ending() { // of a killed one threads are left until its tracer lets go of them
			continue
		}
		if p.Stopped == nil {
			return nil, fmt.Errorf("reacquiring file locks: process %d is not stopped", p.PID)
		}
		left, locks.Processes = append(left, p.Stopped), append(locks.Processes, t.plan.Locks.Processes[at])
	}
	if len(left) == 0 {
		return nil, nil
	}
	if t.plan.Unlocked {
		locks.Processes = file.StillOpen(&locks)
	}
	// What came before may have used up the caller's time.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	giveUp := time.After(lockFor)
	for {
		for i, p := range left {
			if len(locks.Processes[i].Locks) > 0 {
				t.mapScratchAgain(ctx, p)
			}
		}
		taken, err = file.RetakeLocks(ctx, &locks, left)
		if err != nil || len(taken) == 0 {
			return taken, err
		}
		select {
		case <-giveUp:
			return taken, nil
		default:
		}
		if err := t.waitFrozen(ctx, lockEvery); err != nil {
			return taken, err
		}
	}
}

// waitFrozen lets time pass in which the tree does not run if this agent dies. Remote calls cannot be made meanwhile.
func (t *processTree) waitFrozen(ctx context.Context, d time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	_ = t.group.Freeze(ctx) // ptrace holds it all the same
	<-ctx.Done()
	return t.thaw()
}

// locksOf is the part of an image that releasing locks and taking them back needs. Record locks on files of which
// the destination has its own copy are never released.
func locksOf(m *image.Image) *image.Image {
	part := &image.Image{Version: m.Version, Files: make([]image.File, len(m.Files))}
	locked := func(i image.Index) {
		if id := m.Files[i].Identity; id != nil {
			part.Files[i].Identity = &image.Identity{Device: id.Device, Inode: id.Inode}
		}
	}
	for i := range m.Files {
		part.Files[i].Locks, part.Files[i].Path = m.Files[i].Locks, m.Files[i].Path
		if len(m.Files[i].Locks) > 0 {
			locked(i)
			part.Files[i].Owner = m.Files[i].Owner // releasing a lease clears it
		}
	}
	if file.HasPassedLocks(m) { // these are found by what they are on their way in
		for i := range m.Files {
			part.Files[i].Kind, part.Files[i].Socket = m.Files[i].Kind, m.Files[i].Socket
		}
		part.Sockets = make([]image.Socket, len(m.Sockets))
		for i := range m.Sockets {
			for _, q := range m.Sockets[i].Queue {
				part.Sockets[i].Queue = append(part.Sockets[i].Queue, image.Message{Data: q.Data[:min(len(q.Data), 1)], Passed: q.Passed})
			}
		}
	}
	for i := range m.Processes {
		p := &m.Processes[i]
		shared := slices.DeleteFunc(slices.Clone(p.Locks), func(l image.Lock) bool { return m.Files[l.File].Carried || m.Files[l.File].Kind == image.FileObject })
		part.Processes = append(part.Processes, image.Process{PID: p.PID, Descriptors: p.Descriptors, Locks: shared})
		for _, l := range shared {
			locked(l.File)
		}
	}
	return part
}
