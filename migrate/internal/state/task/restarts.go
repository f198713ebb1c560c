package task

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/restart"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// IdentifyRestarts finds the original call of every stopped thread that is in
// restart_syscall(2), which would fail with EINTR on the destination. NoteWaits
// has identified the threads that were asleep before the freeze. The rest were
// stopped or waiting for a CPU, and are put back to sleep for a moment.
func IdentifyRestarts(ctx context.Context, d *kind.TreeDump, stopped []*parasite.Process) error {
	const attempts = 100 // each ignored signal that is pending can cost one
	if waitsOf(d).restarted == nil {
		*waitsOf(d) = newWaits()
	}
	for _, target := range stopped {
		for attempt := 0; ; attempt++ {
			tids := slices.DeleteFunc(target.ThreadIDs(), func(tid int) bool { return callKnown(d, target.Thread(tid)) })
			if len(tids) == 0 {
				break
			}
			err := errors.New("signals keep interrupting it")
			if attempt < attempts {
				err = target.ReenterCalls(ctx, tids, func(inside []int) (bool, error) { return observeRestarts(d, target, inside) })
			}
			if err != nil {
				return fmt.Errorf("%w: identifying the interrupted system call of thread %d: %w", kind.ErrTryAgain, tids[0], err)
			}
		}
	}
	return nil
}

// callKnown compares arguments because the thread may have started another call since it was observed.
func callKnown(d *kind.TreeDump, t *parasite.Thread) bool {
	return isNamed(d, t.TID(), t.Interrupted())
}

func isNamed(d *kind.TreeDump, tid int, call parasite.Interrupted) bool {
	noted, ok := waitsOf(d).restarted[tid]
	return call.Nr != unix.SYS_RESTART_SYSCALL || ok && noted.Args == call.Args
}

// observeRestarts records the threads' calls and timeouts, and reports whether all were asleep.
func observeRestarts(d *kind.TreeDump, target *parasite.Process, tids []int) (bool, error) {
	p := procfs.Process{PID: target.PID()}
	for _, tid := range tids {
		if callKnown(d, target.Thread(tid)) {
			continue
		}
		call, ok, err := restart.Identify(p, tid)
		if !ok {
			return false, err
		}
		waitsOf(d).restarted[tid] = call
	}
	return true, noteSleeps(d, p, tids)
}
