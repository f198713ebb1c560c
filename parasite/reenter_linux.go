package parasite

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sys/unix"
)

// ReenterCalls lets stopped threads re-enter their interrupted system calls, so
// that the caller can see where they sleep. It calls observe with the threads
// that are inside their calls until observe reports true, then stops them again.
//
// No thread executes program code. A call may complete, or a signal may be
// delivered, as if the process had been stopped slightly later. If the tracer
// dies, the threads keep running.
func (p *Process) ReenterCalls(ctx context.Context, tids []int, observe func(inside []int) (bool, error)) error {
	return p.tracer.Do(func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, stopTimeout)
		defer cancel()
		running := make(map[int]*reentry)
		defer func() {
			for _, tid := range leaderLast(slices.Collect(maps.Keys(running)), p.pid) {
				err = errors.Join(err, running[tid].interrupt())
			}
		}()
		for _, tid := range tids {
			r := &reentry{thread: p.threads[tid]}
			if r.thread == nil || !r.thread.interrupted.InSystemCall() {
				return fmt.Errorf("thread %d is not stopped in a system call", tid)
			}
			if err := r.start(); err != nil {
				return err
			}
			running[tid] = r
		}
		return poll(ctx, func() (bool, error) {
			var inside []int
			for tid, r := range running {
				s, stopped, err := stopOf(tid)
				switch {
				case !stopped && r.entered:
					inside = append(inside, tid)
				case !stopped:
				case s.syscall() && !r.entered:
					r.entered = true
					err = ptrace(unix.PTRACE_SYSCALL, tid, 0, 0)
				default:
					delete(running, tid)
					err = r.finish(s)
				}
				if err != nil {
					return false, err
				}
			}
			if len(inside) < len(running) {
				return false, nil
			}
			return observe(inside)
		})
	})
}

// A reentry tracks one thread that ReenterCalls has resumed.
type reentry struct {
	thread  *Thread
	entered bool    // the thread has passed its syscall-enter-stop
	mask    *uint64 // the signal mask to restore, if it was changed
}

func (r *reentry) start() error {
	t := r.thread
	if t.JobStopped() { // its signals must stay pending until SIGCONT
		own, ownErr := t.PendingSignals(false)
		shared, sharedErr := t.PendingSignals(true)
		mask, err := t.SignalMask()
		if err = errors.Join(err, ownErr, sharedErr); err == nil && len(own)+len(shared) > 0 {
			r.mask, err = &mask, t.SetSignalMask(^uint64(0))
		}
		if err != nil {
			return err
		}
	}
	return ptrace(unix.PTRACE_SYSCALL, t.tid, 0, 0)
}

// interrupt stops a thread that is still running or asleep.
func (r *reentry) interrupt() error {
	if err := ptrace(ptraceInterrupt, r.thread.tid, 0, 0); err != nil {
		return err
	}
	s, err := r.wait()
	if err != nil {
		return err
	}
	return r.finish(s)
}

// wait ignores cancellation: a running thread cannot be detached.
func (r *reentry) wait() (stop, error) {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	return wait(ctx, r.thread.tid)
}

// finish takes the thread from stop s to a PTRACE_EVENT_STOP and rereads its state.
func (r *reentry) finish(s stop) (err error) {
	t := r.thread
	for s.event() != ptraceEventStop {
		if s.gone() {
			delete(t.process.threads, t.tid)
			return fmt.Errorf("thread %d: %w", t.tid, ErrGone)
		}
		// Every stop clears a pending interrupt. This one takes effect before the next instruction.
		if err := errors.Join(ptrace(ptraceInterrupt, t.tid, 0, 0), ptrace(unix.PTRACE_CONT, t.tid, 0, uintptr(s.signal()))); err != nil {
			return err
		}
		if s, err = r.wait(); err != nil {
			return err
		}
	}
	t.stopSignal = s.groupStop()
	if r.mask != nil {
		err = t.SetSignalMask(*r.mask)
	}
	if err = errors.Join(err, t.readRegisters()); err != nil {
		return err
	}
	return t.noteInterrupted()
}
