package source

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
)

// Recover takes up what an agent that died has left of a migration, by the plan
// that was saved last. Only Resume and Dispose can be called.
func (h *Host) Recover(_ context.Context, plan Plan, save func(Plan) error) (*Migration, error) {
	m := newMigration(&attempt{host: h, config: Config{Migration: plan.Migration, Epoch: plan.Epoch, Save: save}, recovered: true, plan: plan}, groupsOf(&plan))
	for _, planned := range plan.Processes {
		if planned.Vacated {
			continue
		}
		stat, err := procfs.Process{PID: planned.PID}.Stat()
		if errors.Is(err, procfs.ErrGone) || err == nil && (stat.StartTime != planned.StartTime || stat.State == 'Z') {
			continue // it is gone, and its PID perhaps another's by now
		}
		if err != nil {
			return nil, errors.Join(err, m.processes.Close())
		}
		p, err := tracee.Open(planned.PID)
		if tracee.Gone(err) {
			continue
		}
		if err != nil {
			return nil, errors.Join(err, m.processes.Close())
		}
		p.Leftover = planned.Scratch
		m.processes = append(m.processes, p)
	}
	m.offerMemory()
	if plan.FrozenAt != 0 {
		// An agent that dies while it takes the image leaves a tree that runs on.
		frozen, err := m.tree.group.stayedFrozen()
		if err != nil {
			return nil, errors.Join(err, m.processes.Close())
		}
		_, err = os.Stat(plan.Group)
		m.downtime.still = frozen || errors.Is(err, os.ErrNotExist)
	}
	return m, nil
}

// mendFor is how long a process stands still that cannot be mended: most of all
// while one of its threads sleeps uninterruptibly in the kernel.
const mendFor = time.Minute

// catch stops a tree that another agent has left somewhere in the middle, and
// mends what it has left in it. A tree that is thawed and in which nothing is
// to be mended runs already: it is left alone. After an error the tree is as it
// was.
func (m *Migration) catch(ctx context.Context) error {
	if !m.recovered || !m.tree.grouped {
		return nil
	}
	frozen, err := m.tree.group.Frozen()
	if err != nil || !frozen && !mends(m.plan) {
		return err
	}
	members, err := m.tree.group.Processes()
	if err != nil || len(members) == 0 {
		return err // it was never moved into the group
	}
	if m.caught.IsZero() {
		m.caught = time.Now()
	}
	if frozen { // what follows may let it run for moments
		m.network.ResumeConnections()
	}
	whole, err := m.tree.group.stayedFrozen()
	if err != nil {
		return err
	}
	if !whole {
		m.mayHaveRun()
	}
	// A program may block all signals for reasons of its own. One that was frozen without its locks is not to run for so weak a sign:
	// as a rule it was frozen between calls.
	tries := perhapsTries
	if whole && m.plan.Locks != nil {
		tries = 0
	}
	if err = m.tree.mend(ctx, tries); err == nil {
		return nil
	}
	if frozen {
		again, cancel := context.WithTimeout(context.WithoutCancel(ctx), standTimeout)
		err = errors.Join(err, m.tree.group.Freeze(again))
		cancel()
	} else {
		err = errors.Join(err, m.tree.thaw())
	}
	for _, p := range m.processes {
		err = errors.Join(err, p.Release())
	}
	if time.Since(m.caught) < mendFor {
		return err
	}
	m.lose("the process could not be repaired after the agent restarted: ", err)
	return nil
}

// mend stops the tree and takes what is ours out of it.
func (t *processTree) mend(ctx context.Context, tries int) error {
	if err := t.stopOutside(ctx, tries); err != nil {
		return err
	}
	for _, p := range t.processes {
		if t.plan.Injecting {
			if err := p.CloseUserfaultfds(ctx); err != nil {
				return err
			}
		}
		for _, planned := range t.plan.Processes {
			if err := p.UnmapScratch(ctx, planned.Scratch); err != nil {
				return err
			}
		}
	}
	return nil
}

// stopOutside stops the tree when none of its threads is in the middle of a
// remote call: one that the dead agent has begun is still carried out, and
// could make what is about to be looked for. If that is not sure, it is tried so often.
func (t *processTree) stopOutside(ctx context.Context, tries int) error {
	for try := 0; ; try++ {
		if err := t.stop(ctx); err != nil {
			return err
		}
		inCall, err := t.inCall()
		if err != nil {
			return err
		}
		if inCall == certainlyNot || inCall == perhaps && try >= tries {
			return nil
		}
		t.mayHaveRun()
		if err := t.release(); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("a thread did not return from an injected system call: %w", context.Cause(ctx))
		case <-time.After(inCallFor):
		}
	}
}

// How sure it is that a thread is in the middle of a remote call.
const (
	certainlyNot = iota
	perhaps      // it blocks all signals, as remote calls do
	certainly    // its next instruction is in memory of ours
)

func (t *processTree) inCall() (int, error) {
	const unblockable = 1<<(unix.SIGKILL-1) | 1<<(unix.SIGSTOP-1)
	found := certainlyNot
	for _, p := range t.processes {
		for _, tid := range p.Stopped.ThreadIDs() {
			thread := p.Stopped.Thread(tid)
			if s := p.Leftover; s != nil {
				if at := p.PC(tid) - uint64(s.Code); at < image.PageSize {
					return certainly, nil
				}
			}
			mask, err := thread.SignalMask()
			if err != nil {
				return found, err
			}
			if mask|unblockable == ^uint64(0) {
				found = perhaps
			}
		}
	}
	return found, nil
}

// mends reports whether something may have to be mended inside the processes.
func mends(p Plan) bool {
	return p.Injecting || p.Locks != nil ||
		slices.ContainsFunc(p.Processes, func(p PlanProcess) bool { return p.Scratch != nil })
}
