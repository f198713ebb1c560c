package file

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Leases (fcntl(2), "Leases"): who holds one is told by a signal before somebody else opens the file: for writing if it is
// a read lease, at all if it is a write lease. So several can have a read lease, the source and the destination among
// them, but nobody can open a file with a write lease without ending it.

// leaseLock is how /proc calls one.
const leaseLock = "LEASE"

func IsLease(l image.Lock) bool { return l.Kind == image.LockLease }

func isWriteLease(l image.Lock) bool { return IsLease(l) && l.Write }

// breaksLease reports a file whose lease ends if we open it to see what is in it.
func breaksLease(info *procfs.FDInfo) bool {
	return slices.ContainsFunc(info.Locks, func(l procfs.Lock) bool { return l.Kind == leaseLock && l.Write })
}

func checkLease(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, held *procfs.Lock) {
	switch {
	case held.Breaking:
		d.Block(migrate.CodeDescriptor, "try again", "%v, %s, holds a lease that is being broken", o, o.Link)
	case held.Write:
		dumpWriteLease(d, o, f)
	}
}

// TakeLease takes a lease. The signal tells the number of the descriptor by which that was done (F_SETSIG), so the
// shell does it.
func TakeLease(r *kind.ProcessRestore, f *image.File, fd int) error {
	b := r.Batch()
	if hasWriteLease(f) {
		b.Call(unix.SYS_FCNTL, uintptr(fd), unix.F_SETLEASE, unix.F_WRLCK)
		if err := b.RunAll(r.Ctx); !errors.Is(err, unix.EAGAIN) {
			return LeaseError(f, err)
		}
		return nil // see TakeWriteLeases
	}
	b.Call(unix.SYS_FCNTL, uintptr(fd), unix.F_SETLEASE, unix.F_RDLCK)
	return LeaseError(f, b.RunAll(r.Ctx))
}

func LeaseError(f *image.File, err error) error {
	if errors.Is(err, unix.EAGAIN) {
		err = errors.New("another process has it open for writing")
	}
	if err != nil {
		return fmt.Errorf("taking a lease on %s: %w", f.Path, err)
	}
	return nil
}
