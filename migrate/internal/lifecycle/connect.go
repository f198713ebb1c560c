package lifecycle

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// connectedFiles: what needs a complete table of descriptors, once for each file: the first process that has it was
// asked at the source, too.
var connectedFiles = kind.Process{
	Name: "descriptors", PartOf: image.SharesFiles, Restore: connectFiles, RestoresInTurn: true,
	Needed: func(m *image.Image, p *image.Process) bool {
		return slices.ContainsFunc(p.Descriptors, func(d image.Descriptor) bool {
			f := &m.Files[d.File] // a unix socket may have others in flight
			return fileKinds[f.Kind].Connect != nil || f.Flags&unix.O_ASYNC != 0 || len(f.Locks) > 0 || f.Kind == image.FileSocket
		})
	},
}

// connectState ensures that each file is connected once.
type connectState struct {
	connected map[image.Index]bool // files of which some process has done what needs its complete table
}

var connectedOf = kind.PerRestore(func() *connectState {
	return &connectState{connected: make(map[image.Index]bool)}
})

func connectFiles(r *kind.ProcessRestore) error {
	if len(r.Process.Descriptors) == 0 {
		return nil
	}
	for _, d := range r.Process.Descriptors {
		if connectedOf(r).connected[d.File] {
			continue
		}
		connectedOf(r).connected[d.File] = true
		f := &r.Image.Files[d.File]
		if err := connectFile(r, f, d.FD); err != nil {
			return fmt.Errorf("descriptor %d: %w", d.FD, err)
		}
		if slices.ContainsFunc(f.Locks, file.IsLease) {
			if err := file.TakeLease(r, f, d.FD); err != nil {
				return err
			}
		}
	}
	for _, index := range passedAlone(r.Image) {
		if connectedOf(r).connected[index] {
			continue
		}
		connectedOf(r).connected[index] = true
		f := &r.Image.Files[index]
		if fileKinds[f.Kind].Connect != nil || f.Flags&unix.O_ASYNC != 0 {
			if err := connectPassed(r, index, f); err != nil {
				return fmt.Errorf("in-flight descriptor (%s): %w", f.Kind, err)
			}
		}
		if slices.ContainsFunc(f.Locks, file.IsLease) {
			if _, err := unix.FcntlInt(uintptr(r.Files[index]), unix.F_SETLEASE, unix.F_RDLCK); err != nil {
				return file.LeaseError(f, err)
			}
		}
	}
	return nil
}

// connectFile does what needs the number of a description in the shell.
func connectFile(r *kind.ProcessRestore, f *image.File, fd int) error {
	if connect := fileKinds[f.Kind].Connect; connect != nil {
		if err := connect(r, f, fd); err != nil {
			return err
		}
	}
	if f.Flags&unix.O_ASYNC == 0 {
		return nil
	}
	if err := turnOnSignals(r, f, fd); err != nil {
		return fmt.Errorf("enabling signal-driven I/O: %w", err)
	}
	return nil
}

// turnOnSignals has a file send signals when there is something to do with it. They tell the number under which that was
// turned on (fcntl(2), F_SETSIG), so the shell does it. What was opened with the flag only seems to have it.
func turnOnSignals(r *kind.ProcessRestore, f *image.File, fd int) error {
	b := r.Batch()
	// A terminal without an owner gets its foreground group for one, in root's name (__tty_fasync, drivers/tty/tty_io.c).
	ownerless := f.Owner == nil || f.Owner.ID == 0
	if ownerless && f.Kind == image.FileTerminal {
		self, err := r.Shell.First().Syscall(r.Ctx, unix.SYS_GETPID)
		if err != nil {
			return err
		}
		b.Call(unix.SYS_FCNTL, uintptr(fd), unix.F_SETOWN, self)
	}
	b.Call(unix.SYS_FCNTL, uintptr(fd), unix.F_SETFL, uintptr(f.Flags&^unix.O_ASYNC))
	b.Call(unix.SYS_FCNTL, uintptr(fd), unix.F_SETFL, uintptr(f.Flags))
	if ownerless {
		b.Call(unix.SYS_FCNTL, uintptr(fd), unix.F_SETOWN, 0)
	}
	return b.RunAll(r.Ctx)
}

// passedAlone lists the descriptions that are on their way in a socket, and that no process has
// open.
func passedAlone(m *image.Image) (all []image.Index) {
	if !kind.HasPassed(m) {
		return nil
	}
	held := make(map[image.Index]bool)
	for i := range m.Processes {
		for _, d := range m.Processes[i].Descriptors {
			held[d.File] = true
		}
	}
	for i := range m.Sockets {
		for _, q := range m.Sockets[i].Queue {
			all = append(all, slices.DeleteFunc(slices.Clone(q.Passed), func(f image.Index) bool { return held[f] })...)
		}
	}
	return all
}

// connectPassed does what needs a number in the shell for a description that has none there. The
// number is above all that are needed for that, and for getting it.
func connectPassed(r *kind.ProcessRestore, index image.Index, f *image.File) error {
	highest := r.Process.Descriptors[len(r.Process.Descriptors)-1].FD
	for _, w := range f.Epoll {
		highest = max(highest, w.FD)
	}
	fd := highest + 3
	if err := r.RaiseDescriptorLimit(fd + 1); err != nil {
		return err
	}
	got, err := kind.Give(r.Ctx, r.Shell, r.Files[index])
	if err != nil {
		return err
	}
	s := r.Script()
	s.Call(unix.SYS_DUP3, got, uintptr(fd), 0)
	s.Call(unix.SYS_CLOSE, got)
	if err := s.Run(); err != nil {
		return err
	}
	err = connectFile(r, f, fd)
	_, closing := r.Shell.First().Syscall(r.Ctx, unix.SYS_CLOSE, uintptr(fd))
	return errors.Join(err, closing)
}
