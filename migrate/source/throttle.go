package source

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// A throttle slows a tree by stopping it in short pauses, which needs no CPU controller.
// The threads are stopped as for an inspection, so their system calls are not disturbed.
// Only ptrace holds them during a pause, so they run on at once if the agent dies.
type throttle struct {
	percent atomic.Int32
	failed  atomic.Bool // the tree could not be stopped, and is left alone

	// Used by the migration's goroutine.
	stop      func() // nil unless the throttle is on
	suspended int    // nested calls of suspend

	pausing sync.Mutex // held during a pause, and while suspended
}

// Bounds of one pause. It is half the allowed downtime.
const (
	shortestPause = 5 * time.Millisecond
	longestPause  = 25 * time.Millisecond
)

// level returns the percentage of the time for which the tree is stopped. Any goroutine may call it.
func (th *throttle) level() int { return int(th.percent.Load()) }

// throttleTo starts the throttle or changes its level.
func (t *processTree) throttleTo(percent int) {
	th := &t.throttle
	if th.percent.Store(int32(percent)); th.stop != nil {
		return
	}
	waits, group := t.host.newDump(nil), t.group // the migration's own dump is in use meanwhile
	ns.NoteNamespace(waits, t.config.PID)
	pause := min(max(t.config.Options.MaxDowntime/2, shortestPause), longestPause)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		defer waits.Close()
		for ctx.Err() == nil {
			th.pausing.Lock()
			err := pauseTree(ctx, group, waits, pause)
			th.pausing.Unlock()
			if err != nil {
				th.percent.Store(0)
				th.failed.Store(true)
				return
			}
			level := time.Duration(max(th.level(), 1))
			sleep(ctx, pause*(100-level)/level)
		}
	})
	th.stop = func() {
		cancel()
		running.Wait()
	}
}

// lift ends the throttle. It must not be suspended.
func (th *throttle) lift() {
	if th.stop != nil {
		th.stop()
		th.stop = nil
	}
	th.percent.Store(0)
}

// suspend waits for the current pause to end, and prevents others until resume is called.
func (th *throttle) suspend() (resume func()) {
	if th.suspended++; th.suspended == 1 {
		th.pausing.Lock()
	}
	return func() {
		if th.suspended--; th.suspended == 0 {
			th.pausing.Unlock()
		}
	}
}

// longWait is far more than arming takes. Hooks can take minutes.
const longWait = time.Second

// await calls wait, during which no pages are sent. A short wait keeps the throttle, so that the process does not
// undo what the rounds have gained. A long wait suspends it after longWait.
func (th *throttle) await(wait func() error) error {
	done := make(chan error, 1)
	go func() { done <- wait() }()
	select {
	case err := <-done:
		return err
	case <-time.After(longWait):
	}
	defer th.suspend()()
	return <-done
}

// pauseTree stops all processes of a cgroup for a while.
func pauseTree(ctx context.Context, group groupSet, waits *kind.TreeDump, pause time.Duration) error {
	members, err := group.Processes()
	if err != nil || ctx.Err() != nil {
		return err
	}
	_ = task.NoteWaits(waits, members) // without it, a timeout starts over
	// As in stop, this is not given up half way.
	patient, cancel := context.WithTimeout(context.WithoutCancel(ctx), standTimeout)
	defer cancel()
	freezeErr := group.Freeze(patient)
	frozen := time.Now()
	members, listErr := group.Processes()
	// The parent in a vfork cannot be stopped. Then this pause is left out.
	holds := freezeErr == nil && !slices.ContainsFunc(members, func(pid int) bool { _, is := task.Executing(pid, true); return is })
	tracer := parasite.NewTracer()
	errs := []error{freezeErr, listErr}
	var stopped []*parasite.Process
	for _, pid := range members {
		target, err := tracer.Seize(pid)
		if err == nil && holds {
			if err = target.Stop(context.WithoutCancel(ctx)); err == nil {
				stopped = append(stopped, target)
			}
		} else if err == nil {
			err = target.StopWaiting(context.WithoutCancel(ctx))
		}
		if !errors.Is(err, parasite.ErrGone) {
			errs = append(errs, err)
		}
	}
	if errs = append(errs, group.Thaw()); holds && errors.Join(errs...) == nil {
		sleep(ctx, pause-time.Since(frozen))
		_ = task.ContinueWaits(waits, stopped, frozen) // now, so that the pause counts towards timeouts
	}
	return errors.Join(append(errs, tracer.Close())...)
}

// sleep returns early if ctx ends. Go's timers are too coarse for less than a millisecond.
func sleep(ctx context.Context, d time.Duration) {
	if d < 2*time.Millisecond {
		_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(max(d, 0)))), nil) // it may be shorter
		return
	}
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
