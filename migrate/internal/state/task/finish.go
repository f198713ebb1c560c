package task

import (
	"cmp"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Finish does what has to come after all kinds, and gives the threads the
// registers that they go on with.
func Finish(r *kind.ProcessRestore) error {
	if err := r.Flush(); err != nil {
		return err
	}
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
	armTimers(r, passed)
	if err := r.Flush(); err != nil { // what follows writes to the scratch memory
		return err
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

// Strip unmaps the scratch memory from a finished skeleton.
func Strip(r *kind.ProcessRestore) error {
	usesTraps := r.Shares() || slices.ContainsFunc(r.Process.Actions, func(a image.SignalAction) bool {
		return unix.Signal(a.Signal) == unix.SIGTRAP && a.Handler == ignoringAction
	})
	for q := range pending(r) {
		usesTraps = usesTraps || slices.ContainsFunc(q.infos, isTrap)
	}
	if usesTraps {
		return r.Shell.Strip(r.Ctx)
	}
	return r.Shell.StripByStep(r.Ctx)
}
