package source

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/parasite"
)

// A process is one process of the tree that is to be moved.
type process struct {
	pid     int
	below   bool         // a descendant of the one that was named
	early   bool         // it was there when the tree was enclosed
	forked  bool         // neither it nor its parent has executed another program since fork(2): they may have memory in common
	kin     bool         // it has such a parent, or such children
	parent  int          // when it was met
	session int          // likewise
	shares  image.Shares // with its parent, likewise
	lends   bool         // a child has, or had, its memory
	start   uint64       // when it was started, in clock ticks since boot
	living  int          // the thread by which it is looked at
	pidfd   *os.File
	table   *os.File // a pidfd of that thread, for its descriptors
	memory  *os.File // /proc/PID/mem of the address space that it had when it was met
	pagemap *os.File
	probe   uint64 // an address in memory that does not go away
	planned PlanProcess

	tracer  *parasite.Tracer
	stopped *parasite.Process // all threads, or nil
	tracker dirty.Tracker

	found   found           // by the tracker, in this round
	layout  []image.Mapping // as the destination knows them
	guards  ranges
	unasked ranges             // were sent in the last round without the tracker's word
	sent    pageserver.PageSet // everything that was ever sent and may still be there
}

// openProcess opens what shows a process.
func openProcess(pid int) (_ *process, err error) {
	p := &process{pid: pid, sent: make(pageserver.PageSet)}
	defer func() {
		if err != nil {
			err = errors.Join(err, p.close())
		}
	}()
	proc := procfs.Process{PID: pid}
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return p, fmt.Errorf("process %d: %w", pid, err)
	}
	p.pidfd = os.NewFile(uintptr(fd), fmt.Sprintf("pidfd of %d", pid))
	p.living = proc.Living()
	if fd, err = proc.OpenTable(); err != nil {
		return p, err
	}
	p.table = os.NewFile(uintptr(fd), fmt.Sprintf("pidfd of %d", p.living))
	stat, err := proc.Stat()
	if err != nil {
		return p, err
	}
	p.parent, p.session, p.start, p.probe = stat.PPID, stat.SID, stat.StartTime, stat.StartStack
	if parent, err := (procfs.Process{PID: p.parent}).Stat(); err == nil {
		// The kernel puts the stack of each program elsewhere. A shell cannot be forked into another one's session.
		p.forked = p.probe == parent.StartStack && (p.session == parent.SID || p.session == pid)
	}
	if p.memory, err = os.OpenFile(proc.Path("mem"), os.O_RDONLY, 0); err != nil {
		return p, err
	}
	if p.pagemap, err = os.Open(proc.Path("pagemap")); err != nil {
		return p, err
	}
	return p, p.check()
}

// close lets go of a process that is not stopped and undoes its tracking.
func (p *process) close() error {
	var errs []error
	if p.tracker != nil {
		errs = append(errs, p.tracker.Close())
		p.tracker = nil
	}
	if p.tracer != nil {
		errs = append(errs, p.tracer.Close())
		p.tracer = nil
	}
	for _, file := range []**os.File{&p.memory, &p.pagemap, &p.table, &p.pidfd} {
		if *file != nil {
			errs = append(errs, (*file).Close())
			*file = nil
		}
	}
	return errors.Join(errs...)
}

// young reports whether the destination does not know the process's memory yet.
func (p *process) young() bool { return p.layout == nil && !p.shares.Memory() }

// untracked reports whether it has memory of its own that nothing tells the changes of yet.
func (p *process) untracked() bool { return p.tracker == nil && !p.shares.Memory() }

// check reports that the process has exited or runs another program. The
// descriptor is of the address space that the process had at first: of one that
// is gone there is nothing to read.
func (p *process) check() error {
	if p.exited() {
		return fmt.Errorf("%w: process %d has exited", ErrProcess, p.pid)
	}
	if p.leftMemory() {
		return fmt.Errorf("%w: process %d has exited or executed another program", ErrProcess, p.pid)
	}
	if (procfs.Process{PID: p.pid}).Living() != p.living { // what was read on its way out may have been empty
		return fmt.Errorf("%w: the oldest thread of process %d has just exited", ErrProcess, p.pid)
	}
	return nil
}

// leftMemory reports whether the address space that it had at first is gone.
func (p *process) leftMemory() bool {
	if p.lends { // then it is not, as long as the child has it
		if stat, err := (procfs.Process{PID: p.pid}).Stat(); err != nil || stat.StartStack != p.probe {
			return true
		}
	}
	_, err := p.memory.ReadAt(make([]byte, 1), int64(p.probe))
	return errors.Is(err, io.EOF)
}

// ending reports whether the process has exited or is about to: its memory goes
// first, and as long as it has threads that are on their way out it still exists.
func (p *process) ending() bool {
	if p.exited() || p.stopped != nil && p.wasKilled() {
		return true
	}
	if !p.leftMemory() {
		return false
	}
	stat, err := procfs.Process{PID: p.pid}.Stat() // of another program, if it has executed one
	return errors.Is(err, procfs.ErrGone) || err == nil && stat.Exiting()
}

// wasKilled reports whether a stopped process is not stopped any more: it dies, which takes a while.
func (p *process) wasKilled() bool {
	leader := p.stopped.First()
	if leader == nil {
		return false
	}
	_, err := leader.SignalMask()
	return errors.Is(err, parasite.ErrGone)
}

// exited reports whether the process has exited, be it reaped or not.
func (p *process) exited() bool {
	poll := []unix.PollFd{{Fd: int32(p.pidfd.Fd()), Events: unix.POLLIN}}
	n, err := unix.Poll(poll, 0)
	return err == nil && n > 0
}

// awaitExit waits until the process has exited.
func (p *process) awaitExit(ctx context.Context) error {
	for {
		// Nothing reports the end of a context here.
		const lookAgain = 50
		poll := []unix.PollFd{{Fd: int32(p.pidfd.Fd()), Events: unix.POLLIN}}
		n, err := unix.Poll(poll, lookAgain)
		switch {
		case err != nil && !errors.Is(err, unix.EINTR):
			return fmt.Errorf("waiting for process %d to exit: %w", p.pid, err)
		case n > 0:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("process %d did not exit after SIGKILL: %w", p.pid, context.Cause(ctx))
		}
	}
}

// kill kills the process. It runs no instruction of its own any more, frozen
// and stopped as it is.
func (p *process) kill() error {
	err := unix.PidfdSendSignal(int(p.pidfd.Fd()), unix.SIGKILL, nil, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	return err
}

// stop stops all threads. It wants the process frozen.
func (p *process) stop(ctx context.Context) error {
	if p.tracer == nil {
		p.tracer = parasite.NewTracer()
	}
	target, err := p.tracer.Seize(p.pid)
	if err == nil {
		err = target.Stop(ctx)
	}
	if errors.Is(err, parasite.ErrGone) {
		err = fmt.Errorf("%w: process %d has exited", ErrProcess, p.pid)
	}
	if err != nil {
		// A thread that has not stopped in time would do so for ever once it can: only the end of its tracer prevents it.
		err = errors.Join(err, p.tracer.Close())
		p.tracer = nil
		return err
	}
	p.stopped = target
	if len(target.ThreadIDs()) == 0 {
		return fmt.Errorf("%w: process %d was killed", ErrProcess, p.pid)
	}
	return nil
}

// release lets all threads go on, unless they are frozen.
func (p *process) release() error {
	if p.stopped == nil {
		return nil
	}
	target := p.stopped
	p.stopped = nil
	return target.Detach()
}
