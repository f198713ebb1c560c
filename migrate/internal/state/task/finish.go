package task

import (
	"cmp"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Finish does what has to come after all kinds, and gives the threads the
// registers that they go on with.
func Finish(r *kind.ProcessRestore) error {
	if err := mustNotHaveGained(r); err != nil {
		return err
	}
	if err := registerThreads(r); err != nil {
		return err
	}
	if err := turnOnDispatch(r); err != nil {
		return err
	}
	passed, err := r.Passed()
	if err != nil {
		return err
	}
	if err := armTimers(r, passed); err != nil {
		return fmt.Errorf("setting the timers of process %d: %w", r.Process.PID, err)
	}
	if err := resumeWaits(r, passed); err != nil {
		return fmt.Errorf("resuming the interrupted system calls of process %d: %w", r.Process.PID, err)
	}
	if err := settleTraps(r); err != nil {
		return err
	}
	if err := enterStrict(r); err != nil {
		return fmt.Errorf("entering seccomp strict mode: %w", err)
	}
	if r.Process.JobStopped {
		if err := unix.Kill(r.Process.PID, cmp.Or(unix.Signal(r.Process.StopSignal), unix.SIGSTOP)); err != nil {
			return err
		}
	}
	return nil
}
