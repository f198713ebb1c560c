package source

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
)

// To take baselines and start dirty tracking, the processes of a large tree are stopped one at a time,
// so that a stop does not grow with the tree. Only ptrace is used, because the freezer stops them all.

// manyProcesses is the size from which a tree is handled in slices.
const manyProcesses = 8

func (t *processTree) sliceable() bool {
	return len(t.processes) >= manyProcesses && !slices.ContainsFunc(t.processes, func(p *tracee.Process) bool { return p.Shares != 0 })
}

// stopAlone calls f while one process is stopped, and returns the length of the stop.
func (t *processTree) stopAlone(ctx context.Context, p *tracee.Process, f func() error) (time.Duration, error) {
	if err := errors.Join(context.Cause(ctx), task.NoteWaits(t.dump, []int{p.PID})); err != nil {
		return 0, err
	}
	// As in stop, this is not given up half way.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), standTimeout)
	defer cancel()
	start := time.Now()
	err := p.Stop(ctx)
	if err == nil {
		err = errors.Join(task.ContinueUnfrozenWaits(t.dump, p.Stopped, time.Now()), p.Check())
	}
	if err == nil {
		err = f()
	}
	err = errors.Join(err, p.Release())
	return time.Since(start), err
}

// eachStopped calls f for some processes while they are stopped. It skips descendants that exit.
func (t *processTree) eachStopped(ctx context.Context, some []*tracee.Process, f func(*tracee.Process) error) error {
	if !t.sliceable() {
		return t.standing(ctx, func() (err error) {
			for _, p := range some {
				if p.Stopped != nil && err == nil {
					err = f(p)
				}
			}
			return err
		})
	}
	defer t.throttle.suspend()()
	var longest time.Duration
	defer func() { t.stops.add(longest) }()
	for _, p := range some {
		stop, err := t.stopAlone(ctx, p, func() error { return f(p) })
		if longest = max(longest, stop); err != nil && !p.HasEnded() {
			return err
		}
	}
	return nil
}
