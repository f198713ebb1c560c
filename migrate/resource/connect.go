package resource

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// connectedFiles: what needs a complete table of descriptors, once for each file: the first process that has it was
// asked at the source, too.
var connectedFiles = processKind{
	name: "descriptors", partOf: image.SharesFiles, restore: (*ProcessRestore).connectFiles, restoresInTurn: true,
}

func (r *ProcessRestore) connectFiles() error {
	if len(r.Process.Descriptors) == 0 {
		return nil
	}
	for _, d := range r.Process.Descriptors {
		if r.connected[d.File] {
			continue
		}
		r.connected[d.File] = true
		f := &r.Image.Files[d.File]
		if err := r.connectFile(f, d.FD); err != nil {
			return fmt.Errorf("descriptor %d: %w", d.FD, err)
		}
		if slices.ContainsFunc(f.Locks, isLease) {
			if err := r.takeLease(f, d.FD); err != nil {
				return err
			}
		}
	}
	for _, index := range passedAlone(r.Image) {
		if r.connected[index] {
			continue
		}
		r.connected[index] = true
		f := &r.Image.Files[index]
		if fileKinds[f.Kind].connect != nil || f.Flags&unix.O_ASYNC != 0 {
			if err := r.connectPassed(index, f); err != nil {
				return fmt.Errorf("in-flight descriptor (%s): %w", f.Kind, err)
			}
		}
		if slices.ContainsFunc(f.Locks, isLease) {
			if _, err := unix.FcntlInt(uintptr(r.files[index]), unix.F_SETLEASE, unix.F_RDLCK); err != nil {
				return leaseError(f, err)
			}
		}
	}
	return nil
}

// connectFile does what needs the number of a description in the shell.
func (r *ProcessRestore) connectFile(f *image.File, fd int) error {
	if connect := fileKinds[f.Kind].connect; connect != nil {
		if err := connect(r, f, fd); err != nil {
			return err
		}
	}
	if f.Flags&unix.O_ASYNC == 0 {
		return nil
	}
	if err := r.turnOnSignals(f, fd); err != nil {
		return fmt.Errorf("enabling signal-driven I/O: %w", err)
	}
	return nil
}

// turnOnSignals has a file send signals when there is something to do with it. They tell the number under which that was
// turned on (fcntl(2), F_SETSIG), so the shell does it. What was opened with the flag only seems to have it.
func (r *ProcessRestore) turnOnSignals(f *image.File, fd int) error {
	b := r.batch()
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
func (r *ProcessRestore) connectPassed(index image.Index, f *image.File) error {
	highest := r.Process.Descriptors[len(r.Process.Descriptors)-1].FD
	for _, w := range f.Epoll {
		highest = max(highest, w.FD)
	}
	fd := highest + 3
	if err := r.raiseDescriptorLimit(fd + 1); err != nil {
		return err
	}
	got, err := give(r.Ctx, r.Shell, r.files[index])
	if err != nil {
		return err
	}
	s := r.script()
	s.call(unix.SYS_DUP3, got, uintptr(fd), 0)
	s.call(unix.SYS_CLOSE, got)
	if err := s.run(); err != nil {
		return err
	}
	err = r.connectFile(f, fd)
	_, closing := r.Shell.First().Syscall(r.Ctx, unix.SYS_CLOSE, uintptr(fd))
	return errors.Join(err, closing)
}
