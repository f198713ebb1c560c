package tracee

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/dirty"
)

// TrackAsync makes a userfaultfd inside the stopped process and takes it over.
func (p *Process) TrackAsync(ctx context.Context) error {
	fd, err := p.Stopped.First().Syscall(ctx, unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK|dirty.UserModeOnly)
	if errors.Is(err, unix.EMFILE) {
		err = fmt.Errorf("%w: raise its open file limit (prlimit --pid %d --nofile=LIMIT:)", err, p.PID)
	}
	if err != nil {
		return fmt.Errorf("creating a userfaultfd in the process: %w", err)
	}
	own, err := unix.PidfdGetfd(int(p.Table.Fd()), int(fd), 0)
	if err != nil {
		err = fmt.Errorf("duplicating the userfaultfd: %w", err)
	}
	// Whatever has happened: it is not to stay there.
	if _, closeErr := p.Stopped.First().Syscall(ctx, unix.SYS_CLOSE, fd); closeErr != nil {
		err = errors.Join(err, fmt.Errorf("closing the userfaultfd in the process: %w", closeErr))
	}
	if err != nil {
		return err
	}
	tracker, err := dirty.NewAsync(os.NewFile(uintptr(own), "userfaultfd"), p.PID)
	if err == nil {
		p.Tracker = tracker
	}
	return err
}

// TrackSoftDirty starts tracking with soft-dirty bits. The process may be running.
func (p *Process) TrackSoftDirty() error {
	tracker, err := dirty.NewSoftDirty(p.PID)
	if err == nil { // an interface with nothing in it would not be nil
		p.Tracker = tracker
	}
	return err
}

// TrackOnce has a frozen process tracked that was not before: all that it has counts as written.
func (p *Process) TrackOnce(kind dirty.Kind) error {
	if kind == dirty.KindSoftDirty {
		return p.TrackSoftDirty()
	}
	tracker, err := dirty.NewUntracked(p.PID)
	if err == nil {
		p.Tracker = tracker
	}
	return err
}

// CloseUserfaultfds closes ours inside the stopped process.
func (p *Process) CloseUserfaultfds(ctx context.Context) error {
	now, err := Userfaultfds(p.PID)
	if err != nil {
		return err
	}
	for _, fd := range now {
		if _, err := p.Stopped.First().Syscall(ctx, unix.SYS_CLOSE, uintptr(fd)); err != nil {
			return fmt.Errorf("closing descriptor %d in process %d: %w", fd, p.PID, err)
		}
	}
	return nil
}

// Userfaultfds lists the descriptors of that kind that nobody has begun to use, as one of ours is while it is in the
// process. The kernel tells the features that were asked for, among which one of its own is then
// (UFFD_FEATURE_INITIALIZED, fs/userfaultfd.c).
func Userfaultfds(pid int) ([]int, error) {
	proc := procfs.Process{PID: pid}
	links, err := proc.FDLinks()
	if err != nil {
		return nil, err
	}
	var found []int
	for _, link := range links {
		if !strings.HasPrefix(link.Target, "anon_inode:[userfaultfd]") {
			continue
		}
		info, err := proc.FDInfo(link.FD)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(info.Lines, func(l procfs.Line) bool { return l.Name == "API" && strings.HasPrefix(l.Value, "aa:0:") }) {
			found = append(found, link.FD)
		}
	}
	return found, nil
}
