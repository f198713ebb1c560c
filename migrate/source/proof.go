package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// The fast path dumps a tree that only the freezer holds:
//
//  1. watch          counts the system calls of each process;
//  2. takeBaseline   reads its settings by injected calls, in a stop before the freeze;
//  3. stopForDump    freezes the tree, and proves with one BPF pass that no setting has changed.
//
// A process for which that fails is stopped by ptrace, and dumped in full: see partial_thaw.go.

// startWitness turns the fast path on, if this host has it. Without it, everything is dumped.
func (t *processTree) startWitness() {
	if t.host.snapshots != nil && t.host.calls != nil && !t.config.Checkpoint {
		t.dump.Witness, _ = kind.NewWitness(t.host.snapshots, t.host.calls)
		t.memory.Witness = t.dump.Witness
	}
}

// watch starts to count the calls of new processes.
func (t *processTree) watch() {
	for _, p := range t.processes {
		t.dump.Witness.Watch(p.PID)
		if p.Shares != 0 {
			t.dump.Witness.Distrust(p.PID)
			t.dump.Witness.Distrust(p.Parent)
		}
	}
}

// takeBaseline reads the settings of a stopped process.
func (t *processTree) takeBaseline(ctx context.Context, p *tracee.Process) error {
	i := slices.Index(t.processes, p)
	err := lifecycle.TakeBaseline(ctx, t.dump, p.Stopped, func() error { return t.mapScratchIn(ctx, []int{i}) })
	if err != nil {
		return fmt.Errorf("reading the settings of process %d: %w", p.PID, err)
	}
	t.plan.Processes[i].Scratch = nil // the caller saves the journal
	return nil
}

// hasBaseline reports whether any process may turn out to be proven.
func (t *processTree) hasBaseline() bool {
	return slices.ContainsFunc(t.pids(), t.dump.Witness.HasBaseline)
}

// allProven reports whether the dump needs no injected calls.
func (t *processTree) allProven() bool {
	return t.observed != nil && !slices.ContainsFunc(t.observed, isUnproven)
}

func isUnproven(h kind.Held) bool { return h.Baseline == nil }

// stopForDump is stop, except that it leaves the tree frozen, and proven processes without ptrace. Call awaitEnded first.
func (t *processTree) stopForDump(ctx context.Context) error {
	t.observed = nil
	if !t.hasBaseline() {
		return t.stop(ctx)
	}
	if err := context.Cause(ctx); err != nil {
		return err
	}
	brief, cancel := context.WithTimeout(context.WithoutCancel(ctx), standTimeout)
	defer cancel()
	if err := t.group.Freeze(brief); err != nil {
		return err
	}
	t.frozenAt = time.Now()
	members, err := t.group.Leaders()
	if err != nil {
		return err
	}
	var held []kind.Held
	if len(members) == len(t.processes) && !slices.ContainsFunc(members, func(pid int) bool { return !t.dump.Witness.HasBaseline(pid) }) {
		held = t.observe()
	}
	if held == nil || slices.ContainsFunc(held, isUnproven) { // the tree may have changed
		if !t.thawsApart {
			return t.stop(ctx)
		}
		if err := t.freezeTree(brief); err != nil {
			return err
		}
		t.frozenAt, held = time.Now(), t.observe()
	}
	if slices.ContainsFunc(held, t.needsTracer) {
		return t.stop(ctx)
	}
	t.observed, t.lives = held, t.countLives()
	if t.dump.Verify {
		return t.hold(ctx)
	}
	return t.seizeFrozen(ctx, func(i int) bool { return isUnproven(held[i]) || task.MayHaveSignals(held[i].Seen) })
}

// observe takes the snapshots of a tree that cannot run.
func (t *processTree) observe() []kind.Held {
	held := make([]kind.Held, len(t.processes))
	_ = kind.InParallel(len(held), func(i int) error { // never fails
		p := t.processes[i]
		held[i] = kind.Held{PID: p.PID, Memory: p.Mem, Seen: t.dump.Witness.ObserveParked(p.PID)}
		return nil
	})
	for i := range held {
		lifecycle.Prove(t.dump, &held[i])
	}
	return held
}

// needsTracer reports a proven process of which a thread has to run before the dump. It then has to be proven again, in its own cgroup.
func (t *processTree) needsTracer(h kind.Held) bool {
	if isUnproven(h) {
		return false
	}
	var vdso image.AddressRange
	if t.otherKernel {
		layout := t.processes.Find(h.PID).Layout
		at := slices.IndexFunc(layout, isVDSO)
		if at < 0 {
			return true
		}
		vdso = layout[at].AddressRange
	}
	return task.NeedsTracer(t.dump, h, vdso)
}

// seizeFrozen stops those processes of an observed tree that ptrace does not hold yet and that which selects. They stay frozen.
func (t *processTree) seizeFrozen(ctx context.Context, which func(i int) bool) error {
	var some tracee.Tree
	for i := range t.observed {
		if p := t.processes[i]; p.Stopped == nil && which(i) {
			some = append(some, p)
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), seizeTimeout)
	defer cancel()
	t.seizures++
	err := seize(ctx, some)
	if err != nil {
		err = fmt.Errorf("stopping the process: %w", err)
	}
	stopped := slices.DeleteFunc(some.Targets(), func(p *parasite.Process) bool { return p == nil })
	return errors.Join(err, task.ContinueWaits(t.dump, stopped, t.frozenAt))
}

// stopLeaders makes a signal to a proven process wait for the decision, so that it can be forwarded. Until then
// a fatal one kills the process, and the migration fails.
func (t *processTree) stopLeaders(ctx context.Context) error {
	for i := range t.observed {
		if err := t.processes[i].StopLeader(context.WithoutCancel(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// seizeAll is seizeFrozen for all processes. It does nothing unless the tree is observed.
func (t *processTree) seizeAll(ctx context.Context) error {
	if t.observed == nil {
		return nil
	}
	return t.seizeFrozen(ctx, func(int) bool { return true })
}

// hold puts an observed tree into the state that stop leaves, in which calls can be injected.
func (t *processTree) hold(ctx context.Context) error {
	if t.observed == nil {
		return nil
	}
	if err := t.seizeAll(ctx); err != nil {
		return err
	}
	return t.group.Thaw()
}

// holdAfter is how long a promised copy may depend on the freezer alone, from which another program could take it.
const holdAfter = 250 * time.Millisecond

// seizeLater stops the promised copy by ptrace if the decision takes long.
func (m *Migration) seizeLater() {
	time.AfterFunc(holdAfter, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.phase == phaseActive && m.host.alive.Err() == nil {
			_ = m.tree.seizeAll(m.host.alive) // Resume and Dispose deal with a process that was killed
		}
	})
}
