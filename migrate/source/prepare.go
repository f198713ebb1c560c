package source

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
)

// checkAgain looks for what preflight has looked for and what the process has done
// since: what it started before it was enclosed, and what that holds of its.
func (m *Migration) checkAgain(ctx context.Context) error {
	if err := m.dump.NoteHolders(m.pids(), m.group.Was); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	if err := m.dump.NoteIDs(ctx, m.pids()); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	if err := m.dump.CheckAddressesAlong(m.config.Addresses, m.pids()); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	if err := m.checkTree(); err != nil {
		return err
	}
	return m.blocked()
}

// A process that does not stand still within this time sleeps uninterruptibly
// in the kernel.
const standTimeout = 2 * time.Second

// stop stops all threads of the tree so that they do not notice. They are
// frozen while they are being stopped: should we die before the system calls
// that they sleep in are mended (package parasite), they stay frozen. When it
// returns they are thawed, held by ptrace alone, and can make remote calls.
func (m *Migration) stop(ctx context.Context) error {
	if err := m.awaitEnded(ctx); err != nil {
		return err
	}
	if err := context.Cause(ctx); err != nil {
		return err
	}
	// It is not given up half way: of threads that were woken and have not come to stand yet, thaw cannot tell in what calls they were.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), standTimeout)
	defer cancel()
	if err := m.freezeTree(ctx); err != nil {
		return err
	}
	frozen := time.Now()
	if err := m.seize(ctx); err != nil {
		return fmt.Errorf("stopping the process: %w", err)
	}
	if m.dump != nil {
		if err := m.dump.ContinueWaits(m.targets(), frozen); err != nil {
			return err
		}
	}
	if err := m.group.Thaw(); err != nil {
		return err
	}
	return m.leaveVDSO(ctx)
}

// seize stops all threads of the frozen tree by ptrace. If somebody has killed a
// child meanwhile, the next try does without it.
func (m *Migration) seize(ctx context.Context) error {
	if len(m.processes) > image.MaxProcesses {
		return fmt.Errorf("the tree has %d processes, more than the limit of %d", len(m.processes), image.MaxProcesses)
	}
	var group errgroup.Group
	for _, p := range m.processes {
		group.Go(func() error {
			err := p.stop(ctx)
			if p.below && errors.Is(err, ErrProcess) {
				err = fmt.Errorf("%w: %w", resource.ErrTryAgain, err)
			}
			return err
		})
	}
	return group.Wait()
}

// freezeTree freezes the tree when all of it can be stopped, and finds out what it consists of.
func (m *Migration) freezeTree(ctx context.Context) error {
	for again := false; ; again = true {
		if err := m.group.Freeze(ctx); err != nil {
			if again { // the time was spent on waiting for others
				err = fmt.Errorf("%w: %w", resource.ErrTryAgain, err)
			}
			return err
		}
		members, err := m.group.Processes()
		if err != nil {
			return err
		}
		var executing []int
		for _, pid := range members {
			if parent, is := resource.Executing(pid, true); is && slices.Contains(members, parent) {
				executing = append(executing, pid)
			}
		}
		if len(executing) == 0 {
			if m.recovered {
				return m.gather(members)
			}
			break
		}
		// Whoever was stopped before runs since then, or there would be none of these: nothing is to be mended first.
		if err := m.thaw(); err != nil {
			return err
		}
		if err := awaitExecuted(ctx, executing); err != nil {
			return err
		}
	}
	for _, p := range m.processes {
		if p.below && p.ending() { // then its children have the parent that they will have
			if err := p.awaitExit(ctx); err != nil {
				return fmt.Errorf("%w: %w", resource.ErrTryAgain, err)
			}
		}
	}
	err := m.follow()
	m.lives = m.countLives()
	return err
}

// gather finds out what a tree consists of by now that another agent has left: who has ended cannot be stopped, and who
// was born since may have what is ours, as his parent has.
func (m *Migration) gather(members []int) error {
	m.processes = slices.DeleteFunc(m.processes, func(p *process) bool {
		if !p.ending() {
			return false
		}
		_ = p.close()
		return true
	})
	known := m.pids()
	for _, pid := range members {
		if slices.Contains(known, pid) {
			continue
		}
		p, err := openProcess(pid)
		if gone(err) {
			continue
		}
		if err != nil {
			return err
		}
		m.processes = append(m.processes, p)
	}
	return nil
}

// release lets the tree go on after stop, also if that has failed.
func (m *Migration) release() error {
	errs := []error{m.thaw()}
	for _, p := range m.processes {
		errs = append(errs, p.release())
	}
	return errors.Join(errs...)
}

// standing calls f while the tree is stopped.
func (m *Migration) standing(ctx context.Context, f func() error) error {
	for try := 1; ; try++ {
		err := m.dump.NoteWaits(m.pids())
		if err == nil {
			err = m.stop(ctx)
		}
		if err == nil {
			return errors.Join(f(), m.release())
		}
		if err = errors.Join(err, m.release()); !errors.Is(err, resource.ErrTryAgain) || try == tries {
			return err
		}
	}
}

// track begins to track what the processes write that are not tracked yet.
func (m *Migration) track(ctx context.Context) error {
	var untracked []*process
	for _, p := range m.processes {
		if p.untracked() {
			untracked = append(untracked, p)
		}
	}
	if m.host.tracker == dirty.KindSoftDirty {
		for _, p := range untracked {
			if err := p.trackSoftDirty(); err != nil && !p.hasEnded() {
				return err
			}
		}
		return nil
	}
	m.plan.Injecting = true
	if err := m.save(); err != nil {
		return err
	}
	err := m.standing(ctx, func() error {
		for _, p := range untracked {
			if p.stopped == nil {
				continue // it has ended
			}
			if err := p.inject(ctx); err != nil {
				return fmt.Errorf("tracking the memory of process %d: %w", p.pid, err)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	m.plan.Injecting = false
	return m.save()
}

// checkTables reports processes that have no room for a userfaultfd.
func (m *Migration) checkTables(inventory *image.Image) {
	for i := range inventory.Processes {
		p := &inventory.Processes[i]
		if m.host.tracker == dirty.KindSoftDirty || p.Shares.Memory() || len(p.Limits) <= unix.RLIMIT_NOFILE {
			continue
		}
		// They are in order.
		if most := p.Limits[unix.RLIMIT_NOFILE].Soft; most == 0 || most <= uint64(len(p.Descriptors)) && uint64(p.Descriptors[most-1].FD) == most-1 {
			m.dump.Block(migrate.CodeProcessState, fmt.Sprintf("raise its open file limit (prlimit --pid %d --nofile=%d:)", p.PID, most+1),
				"process %d has reached its limit of %d open files, and dirty tracking briefly needs one more", p.PID, most)
		}
	}
}

// inject makes a userfaultfd inside the stopped process and takes it over.
func (p *process) inject(ctx context.Context) error {
	fd, err := p.stopped.First().Syscall(ctx, unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK|dirty.UserModeOnly)
	if errors.Is(err, unix.EMFILE) {
		err = fmt.Errorf("%w: raise its open file limit (prlimit --pid %d --nofile=LIMIT:)", err, p.pid)
	}
	if err != nil {
		return fmt.Errorf("creating a userfaultfd in the process: %w", err)
	}
	own, err := unix.PidfdGetfd(int(p.table.Fd()), int(fd), 0)
	if err != nil {
		err = fmt.Errorf("duplicating the userfaultfd: %w", err)
	}
	// Whatever has happened: it is not to stay there.
	if _, closeErr := p.stopped.First().Syscall(ctx, unix.SYS_CLOSE, fd); closeErr != nil {
		err = errors.Join(err, fmt.Errorf("closing the userfaultfd in the process: %w", closeErr))
	}
	if err != nil {
		return err
	}
	tracker, err := dirty.NewAsync(os.NewFile(uintptr(own), "userfaultfd"), p.pid)
	if err == nil {
		p.tracker = tracker
	}
	return err
}

func (p *process) trackSoftDirty() error {
	tracker, err := dirty.NewSoftDirty(p.pid)
	if err == nil { // an interface with nothing in it would not be nil
		p.tracker = tracker
	}
	return err
}

// userfaultfds lists the descriptors of that kind that nobody has begun to use, as one of ours is while it is in the
// process. The kernel tells the features that were asked for, among which one of its own is then
// (UFFD_FEATURE_INITIALIZED, fs/userfaultfd.c).
func userfaultfds(pid int) ([]int, error) {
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
