package stdio

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// HungUpTerminal handles the slave of a terminal whose master is gone, as of who was left behind when a connection or a window was
// closed. Nothing can be read from it or written to it any more.
var HungUpTerminal = kind.File{
	Dump: nil, // found out by TerminalFile
	Open: func(_ *kind.TreeRestore, f *image.File) (int, error) {
		master, _, err := newTerminal(0)
		if err != nil {
			return 0, err
		}
		fd, err := openSlave(master, f.Flags&unix.O_ACCMODE|unix.O_NONBLOCK)
		return kind.Flagged(f, fd, errors.Join(err, unix.Close(master)))
	},
}

// controlledBy finds a process that has a terminal as its controlling one, by its number at the source.
func controlledBy(r *kind.TreeRestore, number int) *kind.ProcessRestore {
	for _, p := range r.Processes {
		if controls(p.Process, number) {
			return p
		}
	}
	return nil
}

// controls reports whether a pseudo-terminal is the controlling terminal of a process.
func controls(p *image.Process, number int) bool {
	return p.TTY != 0 && uint64(p.TTY) == unix.Mkdev(SlaveMajor, uint32(number))
}

// openOwnTerminal opens a process's controlling terminal by the name that it has for everybody (/dev/tty), which nobody else
// can.
func openOwnTerminal(r *kind.ProcessRestore, f *image.File) (int, error) {
	b := r.Batch()
	opened := b.Call(kind.SysOpen, b.String(f.Path), uintptr(f.Flags&unix.O_ACCMODE|unix.O_NONBLOCK|unix.O_NOCTTY|unix.O_CLOEXEC), 0)
	if err := b.RunAll(r.Ctx); err != nil {
		return -1, fmt.Errorf("opening the terminal of process %d: %w", r.Process.PID, err)
	}
	theirs, err := b.Result(opened)
	if err != nil {
		return -1, err
	}
	fd, err := kind.Duplicate(r.Process.PID, int(theirs))
	if _, closing := r.Shell.First().Syscall(r.Ctx, unix.SYS_CLOSE, theirs); closing != nil {
		err = errors.Join(err, &os.PathError{Op: "close", Path: f.Path, Err: closing})
	}
	return fd, err
}
