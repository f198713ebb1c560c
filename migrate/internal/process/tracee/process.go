package tracee

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// A Process is an open handle to one process of a migrating tree.
type Process struct {
	PID    int
	Start  uint64 // start time, in clock ticks since boot
	Living int    // the thread through which it is inspected

	// Its place in the tree when it was opened.
	Parent     int
	Session    int
	Shares     image.Shares // with its parent
	Descendant bool         // it is not the root
	Early      bool         // it existed when the tree entered the migration's cgroup
	Forked     bool         // neither it nor its parent has called execve(2) since fork(2), so they may share pages
	Kin        bool         // it is Forked, or has a child that is
	Lends      bool         // a child uses, or used, its address space

	Table   *os.File // a pidfd of the Living thread, for its descriptors
	Mem     *os.File // /proc/PID/mem of the address space that it had when it was opened
	Pagemap *os.File

	Stopped  *parasite.Process // nil unless all threads are stopped
	Tracker  dirty.Tracker     // nil until tracking starts
	Layout   []image.Mapping   // the mappings last sent to the destination
	Leftover *parasite.Scratch // scratch memory that an earlier agent may have left in it

	pidfd  *os.File
	probe  uint64 // an address that stays mapped
	tracer *parasite.Tracer
	leader *parasite.Process // nil unless StopLeader has stopped only that thread
	ready  *parasite.Process // nil unless PrepareStop has made a handle that is still unused
}

// Open opens what shows a process.
func Open(pid int) (_ *Process, err error) {
	p := &Process{PID: pid}
	defer func() {
		if err != nil {
			err = errors.Join(err, p.Close())
		}
	}()
	proc := procfs.Process{PID: pid}
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return p, fmt.Errorf("process %d: %w", pid, err)
	}
	p.pidfd = os.NewFile(uintptr(fd), fmt.Sprintf("pidfd of %d", pid))
	p.Living = proc.Living()
	if fd, err = proc.OpenTable(); err != nil {
		return p, err
	}
	p.Table = os.NewFile(uintptr(fd), fmt.Sprintf("pidfd of %d", p.Living))
	stat, err := proc.Stat()
	if err != nil {
		return p, err
	}
	p.Parent, p.Session, p.Start, p.probe = stat.PPID, stat.SID, stat.StartTime, stat.StartStack
	if parent, err := (procfs.Process{PID: p.Parent}).Stat(); err == nil {
		// The kernel puts the stack of each program elsewhere. A shell cannot be forked into another one's session.
		p.Forked = p.probe == parent.StartStack && (p.Session == parent.SID || p.Session == pid)
	}
	if p.Mem, err = os.OpenFile(proc.Path("mem"), os.O_RDONLY, 0); err != nil {
		return p, err
	}
	if p.Pagemap, err = os.Open(proc.Path("pagemap")); err != nil {
		return p, err
	}
	return p, p.Check()
}

// Close lets go of a process that is not stopped and undoes its tracking.
func (p *Process) Close() error {
	var errs []error
	if p.Tracker != nil {
		errs = append(errs, p.Tracker.Close())
		p.Tracker = nil
	}
	if p.tracer != nil {
		errs = append(errs, p.tracer.Close())
		p.tracer, p.leader, p.ready = nil, nil, nil
	}
	for _, file := range []**os.File{&p.Mem, &p.Pagemap, &p.Table, &p.pidfd} {
		if *file != nil {
			errs = append(errs, (*file).Close())
			*file = nil
		}
	}
	return errors.Join(errs...)
}

// Young reports whether the destination does not know the process's memory yet.
func (p *Process) Young() bool { return p.Layout == nil && !p.Shares.Memory() }

// Untracked reports whether it has memory of its own that nothing tells the changes of yet.
func (p *Process) Untracked() bool { return p.Tracker == nil && !p.Shares.Memory() }

// Check reports that the process has exited or runs another program. The
// descriptor is of the address space that the process had at first: of one that
// is gone there is nothing to read.
func (p *Process) Check() error {
	if p.Exited() {
		return fmt.Errorf("%w: process %d has exited", ErrChanged, p.PID)
	}
	if p.LeftMemory() {
		return fmt.Errorf("%w: process %d has exited or executed another program", ErrChanged, p.PID)
	}
	if (procfs.Process{PID: p.PID}).Living() != p.Living { // what was read on its way out may have been empty
		return fmt.Errorf("%w: the oldest thread of process %d has just exited", ErrChanged, p.PID)
	}
	return nil
}

// LeftMemory reports whether the address space that it had at first is gone.
func (p *Process) LeftMemory() bool {
	if p.Lends { // then it is not, as long as the child has it
		if stat, err := (procfs.Process{PID: p.PID}).Stat(); err != nil || stat.StartStack != p.probe {
			return true
		}
	}
	_, err := p.Mem.ReadAt(make([]byte, 1), int64(p.probe))
	return errors.Is(err, io.EOF)
}

// Ending reports whether the process has exited or is about to: its memory goes
// first, and as long as it has threads that are on their way out it still exists.
func (p *Process) Ending() bool {
	if p.Exited() || p.Stopped != nil && p.wasKilled() {
		return true
	}
	if !p.LeftMemory() {
		return false
	}
	stat, err := procfs.Process{PID: p.PID}.Stat() // of another program, if it has executed one
	return errors.Is(err, procfs.ErrGone) || err == nil && stat.Exiting()
}

// wasKilled reports whether a stopped process is not stopped any more: it dies, which takes a while.
func (p *Process) wasKilled() bool {
	leader := p.Stopped.First()
	if leader == nil {
		return false
	}
	_, err := leader.SignalMask()
	return errors.Is(err, parasite.ErrGone)
}

// Exited reports whether the process has exited, be it reaped or not.
func (p *Process) Exited() bool {
	poll := []unix.PollFd{{Fd: int32(p.pidfd.Fd()), Events: unix.POLLIN}}
	n, err := unix.Poll(poll, 0)
	return err == nil && n > 0
}

// AwaitExit waits until the process has exited.
func (p *Process) AwaitExit(ctx context.Context) error {
	for {
		// Nothing reports the end of a context here.
		const lookAgain = 50
		poll := []unix.PollFd{{Fd: int32(p.pidfd.Fd()), Events: unix.POLLIN}}
		n, err := unix.Poll(poll, lookAgain)
		switch {
		case err != nil && !errors.Is(err, unix.EINTR):
			return fmt.Errorf("waiting for process %d to exit: %w", p.PID, err)
		case n > 0:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("process %d did not exit after SIGKILL: %w", p.PID, context.Cause(ctx))
		}
	}
}

// Kill kills the process. It runs no instruction of its own any more, frozen
// and stopped as it is.
func (p *Process) Kill() error {
	err := unix.PidfdSendSignal(int(p.pidfd.Fd()), unix.SIGKILL, nil, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	return err
}

// Stop stops all threads. Unless the process is frozen, a crash of the agent during the call can leave one with EINTR.
func (p *Process) Stop(ctx context.Context) error {
	if err := p.dropReady(); err != nil { // it may have executed another program since
		return err
	}
	target, err := p.attach(func(target *parasite.Process) error { return target.Stop(ctx) })
	if err != nil {
		return err
	}
	p.Stopped, p.leader = target, nil
	if len(target.ThreadIDs()) == 0 {
		return fmt.Errorf("%w: process %d was killed", ErrChanged, p.PID)
	}
	return nil
}

// StopLeader stops the main thread of a frozen process, unless it is stopped. From then on a fatal signal stays pending;
// the freezer alone lets it kill the process. Stop or Release must follow.
func (p *Process) StopLeader(ctx context.Context) (err error) {
	if p.Stopped == nil && p.leader == nil {
		p.leader, err = p.attach(func(target *parasite.Process) error {
			if err := target.StopThread(ctx, p.PID); err != nil || target.Thread(p.PID) != nil {
				return err
			}
			return parasite.ErrGone
		})
	}
	return err
}

// PrepareStop does the part of StopLeader that needs no stop. After a failure, StopLeader does it and reports the cause.
func (p *Process) PrepareStop() {
	if p.Stopped != nil || p.leader != nil || p.dropReady() != nil {
		return
	}
	if p.tracer == nil {
		p.tracer = parasite.NewTracer()
	}
	if ready, err := p.tracer.Seize(p.PID); err == nil {
		p.ready = ready
	}
}

func (p *Process) dropReady() error {
	ready := p.ready
	if p.ready = nil; ready == nil {
		return nil
	}
	return ready.Detach()
}

// attach has stop called with the process's ptrace handle.
func (p *Process) attach(stop func(*parasite.Process) error) (target *parasite.Process, err error) {
	if p.tracer == nil {
		p.tracer = parasite.NewTracer()
	}
	err = p.tracer.Do(func() error {
		if target, p.ready = cmp.Or(p.leader, p.ready), nil; target == nil {
			if target, err = p.tracer.Seize(p.PID); err != nil {
				return err
			}
		}
		return stop(target)
	})
	if errors.Is(err, parasite.ErrGone) {
		err = fmt.Errorf("%w: process %d has exited", ErrChanged, p.PID)
	}
	if err != nil {
		// A thread that has not stopped in time would do so for ever once it can: only the end of its tracer prevents it.
		err = errors.Join(err, p.tracer.Close())
		p.tracer, p.leader, p.ready = nil, nil, nil
		return nil, err
	}
	return target, nil
}

// Release lets all threads go on, unless they are frozen.
func (p *Process) Release() error {
	target := cmp.Or(p.Stopped, p.leader)
	if target == nil {
		return nil
	}
	p.Stopped, p.leader = nil, nil
	return target.Detach()
}

// HasEnded reports whether a process is gone that may end without harm to the migration.
func (p *Process) HasEnded() bool { return p.Descendant && p.Check() != nil }

// Gone reports that something was not there as its process has ended.
func Gone(err error) bool {
	return errors.Is(err, ErrChanged) || procfs.Gone(err)
}

// ErrChanged says that the migration failed by what the process did itself: it
// exited, or executed another program.
var ErrChanged = errors.New("process changed during the migration")
