package ns

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// NoteManaged declares that the namespaces of the root process belong to its container or unit.
// It takes the place of NoteNamespace.
func NoteManaged(d *kind.TreeDump, pid int, container bool) {
	if d.Namespace = (kind.Namespace{Member: pid}); container {
		d.Namespace.Init, pidsOf(d).ownIDs = pid, make(map[int]int)
	}
}

// ReopenInMounts is InTheirMounts for a file that the caller owns. It closes the file.
func ReopenInMounts(n kind.Namespace, file *os.File, flags int) (*os.File, error) {
	fd, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err = errors.Join(err, file.Close()); err == nil {
		fd, err = InTheirMounts(n, nil, fd, flags)
	}
	if err != nil {
		return nil, fmt.Errorf("reopening %s in the workload's mount namespace: %w", file.Name(), err)
	}
	return os.NewFile(uintptr(fd), file.Name()), nil
}

// openLastPID makes kernel.ns_last_pid descriptor 0 of a skeleton whose /proc/sys is read-only.
// The kernel applies a write to the writer's PID namespace, whichever /proc the file is from.
func openLastPID(r *kind.ProcessRestore) error {
	fd, err := unix.Open("/proc/sys/kernel/ns_last_pid", unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	given, err := r.Lend(fd)
	if err != nil {
		return err
	}
	if given != 0 {
		r.Queue().Call(unix.SYS_DUP3, given, 0, 0)
		r.Queue().Call(unix.SYS_CLOSE, given)
	}
	return r.Flush()
}
