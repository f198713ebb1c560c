package source

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
)

// A frozen thread cannot run injected calls. So that the others need no ptrace stop, a process that has to run
// some moves to a thawed sibling of its cgroup. The sibling joins the tree's set of cgroups: it is frozen after the
// dump, journalled, and dissolved like the others.

// touchCgroups moves this process to where it is. A move between cgroups waits for an RCU grace period, unless
// it closely follows another (cgroup_threadgroup_rwsem).
func (h *Host) touchCgroups() error {
	own, err := freezer.Of(h.config.CgroupRoot, os.Getpid())
	if err != nil {
		return err
	}
	return own.Add(os.Getpid())
}

func (t *processTree) mayThawApart() bool {
	return len(t.processes) > 1 && t.hasBaseline() && !t.dump.Verify
}

// expectThaw has that wait overlap a round that may be the last.
func (t *processTree) expectThaw(ctx context.Context) {
	const lasts, every = 250 * time.Millisecond, 2 * time.Millisecond
	if t.stopTouching(); !t.mayThawApart() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lasts)
	t.stopTouching = cancel
	t.host.background.Go(func() {
		for ctx.Err() == nil && t.host.touchCgroups() == nil {
			sleep(ctx, every)
		}
	})
}

// prepareThaw comes just before a freeze, in which a move then does not wait.
func (t *processTree) prepareThaw() {
	t.stopTouching()
	t.thawsApart = t.mayThawApart() && t.host.touchCgroups() == nil
}

// thawSome lets some processes of an observed tree run injected calls.
func (t *processTree) thawSome(ctx context.Context, some tracee.Tree) error {
	if t.observed == nil {
		return nil
	}
	if err := t.seizeFrozen(ctx, func(i int) bool { return slices.Contains(some, t.processes[i]) }); err != nil {
		return err
	}
	if !t.thawsApart || len(some) == len(t.processes) || t.thawApart(some) != nil { // cgroup.max.descendants may forbid it
		return t.hold(ctx)
	}
	return nil
}

func (t *processTree) thawApart(some tracee.Tree) error {
	siblings := make(map[freezer.Group]bool)
	for _, p := range some {
		now, err := freezer.Of(t.host.config.CgroupRoot, p.PID)
		if err != nil || !slices.Contains(t.group.All(), now) {
			return errors.Join(err, errors.New("the process has left the migration's cgroups"))
		}
		sibling := freezer.At(strings.TrimSuffix(now.Dir(), ns.ThawedSuffix) + ns.ThawedSuffix)
		if siblings[sibling] = true; !slices.Contains(t.group.More, sibling) {
			t.group.More = append(t.group.More, sibling)
			t.group.record(&t.plan)
			if err = t.save(); err == nil {
				err = sibling.Make()
			}
		}
		if err == nil && now != sibling {
			err = sibling.Add(p.PID)
		}
		if err != nil {
			return err
		}
	}
	for sibling := range siblings {
		members, err := sibling.Leaders()
		if err != nil || slices.ContainsFunc(t.processes, func(p *tracee.Process) bool { return p.Stopped == nil && slices.Contains(members, p.PID) }) {
			return errors.Join(err, errors.New("a process would run"))
		}
		if err := sibling.Thaw(); err != nil {
			return err
		}
	}
	return nil
}

// rejoin moves the stopped processes back before pre-copy continues, because its perf events watch only the first cgroup.
func (t *processTree) rejoin() error {
	for _, sibling := range t.group.More {
		if home, is := strings.CutSuffix(sibling.Dir(), ns.ThawedSuffix); is {
			if err := moveAll(sibling, freezer.At(home)); err != nil {
				return err
			}
		}
	}
	return nil
}
