package parasite

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// How long a thread runs before it is stopped again, at first and at most. On a busy machine it has to get a processor first.
const (
	runsOn     = 20 * time.Microsecond
	runsOnMost = 5 * time.Millisecond
)

// LeaveVDSO has a stopped thread of a process that runs on its own run on until it is outside of the vDSO, which lies at these addresses, as if
// it had been stopped a little later. It makes no system call that is not the vDSO's own: filters (seccomp) do not judge a traced
// thread, and nobody else is to be born or to end. A thread that a signal has stopped (JobStopped) cannot leave. Should the tracer die meanwhile, the thread runs on.
func (t *Thread) LeaveVDSO(ctx context.Context, start, end uintptr) error {
	inside := func(regs *Registers) bool { return start <= uintptr(regs.PC()) && uintptr(regs.PC()) < end }
	return t.process.tracer.Do(func() error {
		ctx, cancel := context.WithTimeout(ctx, stopTimeout)
		defer cancel()
		for pause := runsOn; inside(&t.regs); pause = min(2*pause, runsOnMost) {
			err := ctx.Err()
			if t.JobStopped() {
				err = errors.New("it is stopped by a signal; send it SIGCONT")
			}
			if err == nil {
				err = t.runOn(ctx, pause, inside)
			}
			if err != nil {
				return fmt.Errorf("thread %d cannot be stepped out of the vDSO: %w", t.tid, err)
			}
		}
		return nil
	})
}

// runOn lets the thread run for a moment.
func (t *Thread) runOn(ctx context.Context, pause time.Duration, inside func(*Registers) bool) error {
	request := unix.PTRACE_SYSCALL
	var wrong error
	if err := ptrace(request, t.tid, 0, 0); err != nil {
		return err
	}
	moment := unix.NsecToTimespec(int64(pause))
	_ = unix.Nanosleep(&moment, nil) // EINTR only shortens it
	if err := ptrace(ptraceInterrupt, t.tid, 0, 0); err != nil {
		return err
	}
	for {
		s, err := wait(ctx, t.tid)
		switch {
		case err != nil:
			return err
		case s.gone():
			delete(t.process.threads, t.tid)
			return ErrGone
		case s.event() == ptraceEventStop:
			t.stopSignal = s.groupStop()
			if err := t.readRegisters(); err != nil {
				return err
			}
			return errors.Join(wrong, t.noteInterrupted())
		case s.syscall():
			now := Thread{process: t.process, tid: t.tid}
			if err := now.readRegisters(); err != nil {
				return err
			}
			if inside(&now.regs) && vdsoCalls[callNumber(&now.regs)] {
				break
			}
			if inside(&now.regs) {
				wrong = fmt.Errorf("the program uses it for system call %d", callNumber(&now.regs))
			}
			if err := now.takeBack(); err != nil {
				return err
			}
			request = unix.PTRACE_CONT // the end of the call is no stop of ours
		}
		// Every stop takes an interrupt that is pending away. This one comes before the next instruction.
		if err := errors.Join(ptrace(ptraceInterrupt, t.tid, 0, 0), ptrace(request, t.tid, 0, uintptr(s.signal()))); err != nil {
			return err
		}
	}
}
