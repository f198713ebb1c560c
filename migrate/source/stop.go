package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// A process that does not stand still within this time sleeps uninterruptibly
// in the kernel.
const standTimeout = 2 * time.Second

// seizeTimeout is for the agent's own work on a frozen tree, which takes seconds for many processes on a slow host.
const seizeTimeout = 10 * time.Second

// stop stops all threads of the tree so that they do not notice. They are
// frozen while they are being stopped: should we die before the system calls
// that they sleep in are mended (package parasite), they stay frozen. When it
// returns they are thawed, held by ptrace alone, and can make remote calls.
func (t *processTree) stop(ctx context.Context) error {
	if err := t.awaitEnded(ctx); err != nil {
		return err
	}
	if err := context.Cause(ctx); err != nil {
		return err
	}
	// It is not given up half way: of threads that were woken and have not come to stand yet, thaw cannot tell in what calls they were.
	brief, cancelBrief := context.WithTimeout(context.WithoutCancel(ctx), standTimeout)
	defer cancelBrief()
	if err := t.freezeTree(brief); err != nil {
		return err
	}
	frozen := time.Now()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), seizeTimeout)
	defer cancel()
	if err := seize(ctx, t.processes); err != nil {
		return fmt.Errorf("stopping the process: %w", err)
	}
	if t.dump != nil {
		if err := task.ContinueWaits(t.dump, t.processes.Targets(), frozen); err != nil {
			return err
		}
	}
	if err := t.group.Thaw(); err != nil {
		return err
	}
	return t.leaveVDSO(ctx, t.processes)
}

// seize stops all threads of frozen processes by ptrace. If somebody has killed a
// child meanwhile, the next try does without it.
func seize(ctx context.Context, processes tracee.Tree) error {
	var group errgroup.Group
	for _, p := range processes {
		group.Go(func() error {
			err := p.Stop(ctx)
			if p.Descendant && errors.Is(err, ErrProcess) {
				err = fmt.Errorf("%w: %w", kind.ErrTryAgain, err)
			}
			return err
		})
	}
	return group.Wait()
}

// freezeTree freezes the tree when all of it can be stopped, and finds out what it consists of.
func (t *processTree) freezeTree(ctx context.Context) error {
	for again := false; ; again = true {
		if err := t.group.Freeze(ctx); err != nil {
			if again { // the time was spent on waiting for others
				err = fmt.Errorf("%w: %w", kind.ErrTryAgain, err)
			}
			return err
		}
		members, err := t.group.Processes()
		if err != nil {
			return err
		}
		var executing []int
		for _, pid := range members {
			if parent, is := task.Executing(pid, true); is && slices.Contains(members, parent) {
				executing = append(executing, pid)
			}
		}
		if len(executing) == 0 {
			if t.recovered {
				return t.gather(members)
			}
			break
		}
		// Whoever was stopped before runs since then, or there would be none of these: nothing is to be mended first.
		if err := t.thaw(); err != nil {
			return err
		}
		if err := awaitExecuted(ctx, executing); err != nil {
			return err
		}
	}
	for _, p := range t.processes {
		if p.Descendant && p.Ending() { // then its children have the parent that they will have
			if err := p.AwaitExit(ctx); err != nil {
				return fmt.Errorf("%w: %w", kind.ErrTryAgain, err)
			}
		}
	}
	err := t.follow()
	t.lives = t.countLives()
	return err
}

// gather finds out what a tree consists of by now that another agent has left: who has ended cannot be stopped, and who
// was born since may have what is ours, as his parent has.
func (t *processTree) gather(members []int) error {
	t.processes = slices.DeleteFunc(t.processes, func(p *tracee.Process) bool {
		if !p.Ending() {
			return false
		}
		_ = p.Close()
		return true
	})
	known := t.pids()
	for _, pid := range members {
		if slices.Contains(known, pid) {
			continue
		}
		p, err := tracee.Open(pid)
		if tracee.Gone(err) {
			continue
		}
		if err != nil {
			return err
		}
		t.processes = append(t.processes, p)
	}
	return nil
}

// release lets the tree go on after stop, also if that has failed.
func (t *processTree) release() error {
	errs := []error{t.thaw()}
	for _, p := range t.processes {
		errs = append(errs, p.Release())
	}
	return errors.Join(errs...)
}

// standing calls f while the tree is stopped.
func (t *processTree) standing(ctx context.Context, f func() error) error {
	return t.standingBy(ctx, t.stop, f)
}

// standingBy is standing with another way to stop the tree.
func (t *processTree) standingBy(ctx context.Context, stop func(context.Context) error, f func() error) error {
	defer t.throttle.suspend()()
	for try := 1; ; try++ {
		err := task.NoteWaits(t.dump, t.pids())
		t.stopped = time.Now()
		if err == nil {
			err = stop(ctx)
		}
		stopped := err == nil
		if stopped {
			err = f()
		}
		err = errors.Join(err, t.release())
		t.stops.add(time.Since(t.stopped))
		if stopped || !errors.Is(err, kind.ErrTryAgain) || try == tries {
			return err
		}
	}
}

// track begins to track what new processes write, and takes the baselines that are due. One stop serves both.
func (t *processTree) track(ctx context.Context) error {
	var due tracee.Tree
	tracks, reads := make(map[*tracee.Process]bool), make(map[*tracee.Process]bool)
	for _, p := range t.processes {
		tracks[p] = p.Untracked() && !t.dump.Inspect && !p.HasEnded()
		if tracks[p] && t.host.tracker == dirty.KindSoftDirty {
			if err := p.TrackSoftDirty(); err != nil && !p.HasEnded() {
				return err
			}
			tracks[p] = false
		}
		if reads[p] = t.dump.Witness.WantsBaseline(p.PID); reads[p] || tracks[p] {
			due, t.plan.Injecting = append(due, p), t.plan.Injecting || tracks[p]
		}
	}
	if len(due) == 0 {
		return nil
	}
	if err := t.save(); err != nil {
		return err
	}
	err := t.eachStopped(ctx, due, func(p *tracee.Process) error {
		if tracks[p] {
			if err := p.TrackAsync(ctx); err != nil {
				return fmt.Errorf("tracking the memory of process %d: %w", p.PID, err)
			}
		}
		if reads[p] {
			return t.takeBaseline(ctx, p)
		}
		return nil
	})
	if err != nil {
		return err
	}
	t.plan.Injecting = false
	return t.save()
}

// thaw thaws the group, if it still exists. Threads that are frozen, but not stopped by ptrace, would see their system
// calls interrupted: they are stopped for the moment.
func (t *processTree) thaw() error {
	proven := t.observed
	if t.observed = nil; !t.grouped {
		return nil
	}
	if frozen, err := t.group.Frozen(); err != nil || !frozen {
		return err
	}
	members, err := t.group.Processes()
	for _, p := range t.processes {
		if p.Stopped != nil {
			members = slices.DeleteFunc(members, func(pid int) bool { return pid == p.PID })
		}
	}
	if len(members) == 0 {
		return errors.Join(err, t.group.Thaw())
	}
	tracer := parasite.NewTracer()
	errs := []error{err}
	for _, pid := range members {
		if err := t.mendWaits(tracer, pid, proven); !errors.Is(err, parasite.ErrGone) {
			errs = append(errs, err)
		}
	}
	return errors.Join(append(errs, t.group.Thaw(), tracer.Close())...)
}

// mendWaits stops the threads of a frozen process whose system calls need that. A snapshot, if there is one, says which.
func (t *processTree) mendWaits(tracer *parasite.Tracer, pid int, proven []kind.Held) error {
	var disturbed []int
	at := slices.IndexFunc(proven, func(h kind.Held) bool { return h.PID == pid && !isUnproven(h) })
	if at >= 0 {
		if disturbed = task.Disturbed(proven[at]); len(disturbed) == 0 {
			return nil
		}
	}
	target, err := tracer.Seize(pid)
	if err != nil {
		return err
	}
	if at < 0 {
		return target.StopWaiting(context.Background())
	}
	return tracer.Do(func() error {
		for _, tid := range disturbed {
			if err := target.StopThread(context.Background(), tid); err != nil {
				return err
			}
		}
		return task.ContinueWaits(t.dump, []*parasite.Process{target}, t.frozenAt)
	})
}
