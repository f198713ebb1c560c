package file

import (
	"context"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// A flock(2) lock belongs to an open file description, but /proc/locks and lslocks(8) show the process that took it.
// That process must therefore make the call, on the destination and after an abort on the source.

func isFlock(l image.Lock) bool { return l.Kind == image.LockFlock }

func flockOperation(l *image.Lock, release bool) int {
	switch {
	case release:
		return unix.LOCK_UN
	case l.Write:
		return unix.LOCK_EX | unix.LOCK_NB
	}
	return unix.LOCK_SH | unix.LOCK_NB
}

// flockOwner returns the value of [image.Lock.Owner] for a lock that process pid took. The process being dumped is the
// first one that has the description open.
func flockOwner(d *kind.ProcessDump, o *kind.OpenFile, pid int) int {
	switch {
	case pid == d.Process.PID:
	case kind.MemberOf(d.Image, pid) != nil:
		return pid
	default:
		d.Warn(migrate.CodeRecreated, "", "the flock on %v (%s) was taken by a process outside the tree; /proc/locks will show process %d as its owner", o, o.Link, d.Process.PID)
	}
	return 0
}

// flockTaker returns the index of the process that takes the lock of a description.
func flockTaker(m *image.Image, index image.Index, l *image.Lock) int {
	if at := slices.IndexFunc(m.Processes, func(p image.Process) bool { return p.PID == l.Owner }); at >= 0 {
		return at
	}
	return max(0, slices.IndexFunc(m.Processes, func(p image.Process) bool {
		_, open := DescriptorOf(&p, index)
		return open
	}))
}

// TakeFlocks takes the flock(2) locks of all descriptions. It must run before the record locks are restored, because it
// closes a descriptor of each file in a skeleton.
func TakeFlocks(r *kind.TreeRestore) error {
	for index := range r.Image.Files {
		f := &r.Image.Files[index]
		at := slices.IndexFunc(f.Locks, isFlock)
		own, open := r.Files[index]
		if at < 0 || !open {
			continue
		}
		l := &f.Locks[at]
		p := r.Processes[flockTaker(r.Image, index, l)]
		fd, err := kind.Give(p.Ctx, p.Shell, own)
		if err != nil {
			return err
		}
		b := p.Batch()
		flock := b.Call(unix.SYS_FLOCK, fd, uintptr(flockOperation(l, false)))
		b.Call(unix.SYS_CLOSE, fd)
		if err := b.Run(p.Ctx); err != nil {
			return err
		}
		if _, err := b.Result(flock); err != nil {
			return &LockError{*l, f.Path, err}
		}
	}
	return nil
}

// retakeFlocks has stopped source processes take their locks back. Failures are left to setDescriptionLocks, which
// repeats each call from the agent: that does not change the owner of a lock that is already held.
func retakeFlocks(ctx context.Context, m *image.Image, stopped []*parasite.Process) {
	for index := range m.Files {
		for _, l := range m.Files[index].Locks {
			if !isFlock(l) {
				continue
			}
			taker := flockTaker(m, index, &l)
			fd, open := DescriptorOf(&m.Processes[taker], index)
			if !open { // the owner has closed its descriptor
				taker = flockTaker(m, index, &image.Lock{})
				fd, open = DescriptorOf(&m.Processes[taker], index)
			}
			if open {
				_, _ = stopped[taker].First().Syscall(ctx, unix.SYS_FLOCK, uintptr(fd), uintptr(flockOperation(&l, false)))
			}
		}
	}
}
