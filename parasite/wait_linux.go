package parasite

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// ErrGone says that the thread or process has exited.
var ErrGone = errors.New("process no longer exists")

// stop is one ptrace-stop of a thread, decoded from wait4's status.
type stop struct {
	status unix.WaitStatus
}

func (s stop) gone() bool { return s.status.Exited() || s.status.Signaled() }

// event is the PTRACE_EVENT_* of the stop, or 0.
func (s stop) event() int { return int(s.status) >> 16 }

// syscall reports a stop at the entry or exit of a system call.
func (s stop) syscall() bool {
	return s.status.Stopped() && s.status.StopSignal() == unix.SIGTRAP|syscallStopSignal
}

// trap reports a breakpoint or the like: SIGTRAP without an event.
func (s stop) trap() bool {
	return s.status.Stopped() && s.event() == 0 && s.status.StopSignal() == unix.SIGTRAP
}

// signal is the signal about to be delivered, or 0 for another kind of stop.
func (s stop) signal() unix.Signal {
	if !s.status.Stopped() || s.event() != 0 || s.syscall() {
		return 0
	}
	return s.status.StopSignal()
}

func (s stop) String() string {
	switch {
	case s.status.Exited():
		return fmt.Sprintf("exited with status %d", s.status.ExitStatus())
	case s.status.Signaled():
		return fmt.Sprintf("terminated by signal: %v", s.status.Signal())
	case s.syscall():
		return "system call stop"
	case s.event() != 0:
		return fmt.Sprintf("event %d, %v", s.event(), s.status.StopSignal())
	}
	return fmt.Sprintf("stopped by signal: %v", s.status.StopSignal())
}

// How the sleeps of poll grow. Neither it nor wait spins: on a busy host, a thread that yields
// its processor loses a whole time slice for each injected call.
const (
	pollFirst = 10 * time.Microsecond
	pollLast  = time.Millisecond
)

// wait waits for the next stop of one thread. To be called by the tracer's thread.
func wait(ctx context.Context, tid int) (stop, error) {
	s, stopped, err := stopOf(tid)
	switch {
	case stopped || err != nil:
	case canInterruptWaits():
		s, err = blockUntilStop(ctx, tid)
	default:
		err = poll(ctx, func() (stopped bool, err error) {
			s, stopped, err = stopOf(tid)
			return stopped, err
		})
	}
	if err != nil {
		return stop{}, fmt.Errorf("waiting for thread %d: %w", tid, err)
	}
	return s, nil
}

func blockUntilStop(ctx context.Context, tid int) (stop, error) {
	defer interruptAfter(ctx)()
	for {
		s, _, err := waitOnce(tid, 0)
		if !errors.Is(err, unix.EINTR) {
			return s, err
		}
		if ctx.Err() != nil {
			return s, ctx.Err()
		}
	}
}

// stopOf is the next stop of a thread, if it has come to one.
func stopOf(tid int) (s stop, stopped bool, err error) {
	for {
		if s, stopped, err = waitOnce(tid, unix.WNOHANG); !errors.Is(err, unix.EINTR) {
			return s, stopped, err
		}
	}
}

func waitOnce(tid, options int) (s stop, stopped bool, err error) {
	got, err := unix.Wait4(tid, &s.status, unix.WALL|options, nil)
	if errors.Is(err, unix.ECHILD) || errors.Is(err, unix.ESRCH) {
		err = ErrGone
	}
	return s, err == nil && got == tid, err
}

// poll asks until the answer is yes, for what the kernel does not report. To be called by the tracer's thread.
func poll(ctx context.Context, done func() (bool, error)) error {
	// The default slack is longer than most waits. It is put back because launched processes inherit it.
	if slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err == nil && unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0) == nil {
		defer func() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(slack), 0, 0, 0) }() // as it just did
	}
	for sleep := pollFirst; ; sleep = min(sleep+sleep/2, pollLast) {
		if yes, err := done(); yes || err != nil {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		pause := unix.NsecToTimespec(int64(sleep))
		_ = unix.Nanosleep(&pause, nil) // EINTR only shortens it
	}
}
