package source

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/marks"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
)

// The tree is the process that was named and everything below it. It goes on starting and ending
// processes until the freeze: its control group says which there are.
//
//	enclose    the tree as it is, from the top: what a member starts is one from its birth
//	join         each process in turn, unless another migration has it
//	follow     before each round, and when all stand still: who has gone (drop), who has come (take)
//	track      the second time that a process is met; who is younger costs no stop, and is sent in the freeze
//
// What one of them has written to memory that it shared with others, and nobody has looked at before it ended,
// is found by comparing that memory (precopy.Lives).

// A processTree keeps the list of processes current, and stops and releases them.
type processTree struct {
	*attempt
	memory *precopy.Memory

	group   groupSet
	grouped bool            // the cgroup may exist
	ending  []int           // processes that were exiting and could not join it
	births  *freezer.Births // nil if they cannot be counted
	lives   precopy.Lives   // at the last inspection
	unseen  int             // see [precopy.Lives]

	throttle throttle

	stopped time.Time // when the latest brief stop began

	// After stopForDump, unless ptrace holds all processes.
	observed []kind.Held
	seizures int // counts the calls of seizeFrozen
	frozenAt time.Time

	thawsApart   bool   // see prepareThaw
	stopTouching func() // see expectThaw

	misses      []migrate.FastPathMiss // of the last dump
	provenCount int                    // of the processes in the last image

	otherKernel bool // the destination may have another vDSO
}

// enclose puts the tree into a control group of its own, below the one that all of it is in, so that
// all limits stay in force.
func (t *processTree) enclose(ctx context.Context) error {
	processes, err := countTree(append([]int{t.config.PID}, t.config.Options.With...))
	if err == nil {
		err = t.checkSize(processes)
	}
	if err != nil {
		return err
	}
	t.group.record(&t.plan)
	if err := t.save(); err != nil {
		return err
	}
	t.grouped = true
	if err := t.group.Make(); err != nil {
		return fmt.Errorf("creating a cgroup for the process: %w", err)
	}
	if !t.dump.Inspect && len(t.group.More) == 0 {
		t.births, _ = t.group.CountBirths() // without it, shared memory is compared more often than it need be
	}
	t.startWitness()
	for joined := true; joined; { // who was looked at before may have got others' children since
		var err error
		if joined, err = t.joinAll(ctx); err != nil {
			return errors.Join(t.checkTree(), err)
		}
	}
	if err := t.follow(); err != nil {
		return err
	}
	for _, p := range t.processes {
		p.Early = !t.plan.Checkpoint // which begins nothing as a copy
	}
	return nil
}

// joinAll puts all of the tree into the control group, as far as it can be seen now, and reports whether some were not there.
func (t *processTree) joinAll(ctx context.Context) (some bool, err error) {
	members, err := t.group.Processes()
	if err != nil {
		return false, err
	}
	orphans, err := t.workload.orphans()
	if err != nil {
		return false, err
	}
	all := slices.Concat([]int{t.config.PID}, t.config.Options.With, orphans, members)
	for i := 0; i < len(all); i++ {
		// Now, as who ends while he joins leaves them to others.
		children, err := procfs.Process{PID: all[i]}.Children()
		if err != nil && !tracee.Gone(err) {
			return some, err
		}
		joined, err := t.join(ctx, all[i])
		if err != nil {
			return some, err
		}
		some = some || joined
		for _, child := range children {
			if !slices.Contains(all, child) {
				all = append(all, child)
			}
		}
	}
	return some, nil
}

// join puts a process into the control group of the migration, if it has not ended, and reports whether it was not there.
// The group that it leaves is not emptied by that: whoever has made it may remove it then.
func (t *processTree) join(ctx context.Context, pid int) (joined bool, err error) {
	err = t.host.apart(ctx, &t.config, pid, func(now freezer.Group) error {
		group, fits := t.group.below(origin(now))
		if now == group {
			return nil
		}
		if stat, err := (procfs.Process{PID: pid}).Stat(); err != nil || stat.Exiting() {
			t.ending = append(t.ending, pid)
			return err
		}
		if !fits {
			t.dump.Block(migrate.CodeProcessState, "put both processes in the same cgroup, or migrate the descendant separately", "process %d, a descendant of process %d, is in a different cgroup, %s", pid, t.config.PID, now.Dir())
			return t.blocked()
		}
		err := group.Add(pid)
		joined = err == nil
		return err
	})
	if pid != t.config.PID && tracee.Gone(err) {
		err = nil
	}
	return joined, err
}

// origin is the control group that a process belongs to, if others of ours were left over in which it is.
func origin(now freezer.Group) freezer.Group {
	for strings.HasPrefix(filepath.Base(now.Dir()), groupPrefix) {
		now = now.Parent()
	}
	return now
}

// apart calls f with the control group of a process when no other migration has it in its own: to take it out would let
// a copy run on that was promised to another host. It may be a mere look at the process, which is over soon.
func (h *Host) apart(ctx context.Context, c *Config, pid int, f func(freezer.Group) error) error {
	ctx, cancel := context.WithTimeout(ctx, standTimeout)
	defer cancel()
	for {
		other, err := h.tryApart(c, pid, f)
		if err != nil || other == "" {
			return err
		}
		select {
		case <-ctx.Done():
			return &BlockedError{[]migrate.Finding{migrate.Findingf(migrate.CodeBusy, "wait for that migration to finish, or stop it with migratectl cancel", "process %d is already in migration %s", pid, other)}}
		case <-time.After(time.Millisecond):
		}
	}
}

func (h *Host) tryApart(c *Config, pid int, f func(freezer.Group) error) (other string, err error) {
	h.joining.Lock()
	defer h.joining.Unlock()
	group, err := freezer.Of(h.config.CgroupRoot, pid)
	if tracee.Gone(err) {
		err = fmt.Errorf("%w: process %d has exited", ErrProcess, pid)
	}
	if err != nil {
		return "", err
	}
	for name := range strings.SplitSeq(group.Dir(), "/") {
		migration := strings.TrimPrefix(strings.TrimSuffix(name, ns.ThawedSuffix), groupPrefix) // without it where it arrives
		if migration != c.Migration && c.Live != nil && c.Live(migration) {
			return migration, nil
		}
	}
	return "", f(group)
}

// awaitEnded waits for those that are ending: to let go of much memory takes long, and who does that cannot be frozen,
// while all others stand still already.
func (t *processTree) awaitEnded(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()
	members, err := t.group.Processes()
	if err != nil {
		return err
	}
	for _, pid := range append(members, t.ending...) {
		for {
			stat, err := procfs.Process{PID: pid}.Stat()
			if err != nil || !stat.Exiting() || stat.State == 'Z' {
				break
			}
			select {
			case <-ctx.Done():
				return fmt.Errorf("%w: process %d has been exiting for %v", kind.ErrTryAgain, pid, endTimeout)
			case <-time.After(time.Millisecond):
			}
		}
	}
	return nil
}

const endTimeout = 10 * time.Second

// awaitExecuted waits until none of the processes is about to execute a program (task.Executing).
func awaitExecuted(ctx context.Context, pids []int) error {
	for _, pid := range pids {
		for {
			parent, is := task.Executing(pid, false)
			if !is {
				break
			}
			select {
			case <-ctx.Done():
				return fmt.Errorf("%w: process %d is blocked in vfork(2) until its child, process %d, executes a program", kind.ErrTryAgain, parent, pid)
			case <-time.After(time.Millisecond):
			}
		}
	}
	return nil
}

// follow takes in what the tree has started, and lets go of what has ended. None of it is stopped by ptrace.
func (t *processTree) follow() error {
	defer t.throttle.suspend()() // a new process must not be found traced
	if err := t.checkTree(); err != nil {
		return err
	}
	members, err := t.group.Processes()
	if err != nil {
		return err
	}
	t.drop((*tracee.Process).HasEnded)
	if err := t.checkMembers(members); err != nil {
		return err
	}
	return t.take(members)
}

// checkMembers reports a process that is not among those in the control group: it is not frozen with the others.
func (t *processTree) checkMembers(members []int) error {
	for _, p := range t.processes {
		if p.Living == p.PID && slices.Contains(members, p.PID) || t.group.Was(p.PID) { // a first thread that has exited stays listed
			continue
		}
		stat, err := procfs.Process{PID: p.PID}.Stat()
		switch gone := err != nil || stat.Exiting(); { // who is about to exit is in no group any more
		case gone && !p.Descendant:
			return fmt.Errorf("%w: process %d is exiting", ErrProcess, p.PID)
		case !gone:
			t.dump.Block(migrate.CodeProcessState, "try again", "process %d was moved to another cgroup during the migration", p.PID)
			return t.blocked()
		}
	}
	return nil
}

// drop lets go of processes, of those that have another parent than before, and of all below them. Who is still there,
// if only with the memory of another program, is met as a new process, and so are all in a session that he leads: the
// destination cannot make him before they are gone.
func (t *processTree) drop(which func(*tracee.Process) bool) {
	dropped, again := make(map[int]bool), make(map[int]bool)
	for _, p := range t.processes {
		if p.Descendant && (which(p) || orphaned(p)) {
			dropped[p.PID], again[p.PID] = true, !p.Exited()
		}
	}
	for before := 0; before < len(dropped); {
		before = len(dropped)
		for _, p := range t.processes {
			if p.Descendant && !dropped[p.PID] && (dropped[p.Parent] || again[p.Session]) {
				dropped[p.PID], again[p.PID] = true, !p.Exited()
			}
		}
	}
	t.processes = slices.DeleteFunc(t.processes, func(p *tracee.Process) bool {
		if !dropped[p.PID] {
			return false
		}
		t.memory.Forget(p)
		_ = p.Close() // if it fails, that is as it was tracked, and has ended
		mm.Forget(t.dump, p.PID)
		t.dump.Witness.Forget(p.PID)
		t.unseen++
		return true
	})
}

// take takes processes in that are not known yet, if they are still there. Those that are about to execute a program
// are met when they have.
func (t *processTree) take(pids []int) error {
	if err := t.checkSize(len(pids)); err != nil { // the tree may have grown
		return err
	}
	known := t.pids()
	for _, pid := range pids {
		if slices.Contains(known, pid) {
			continue
		}
		if _, is := task.Executing(pid, true); is {
			continue
		}
		p, err := t.meet(pid)
		if err != nil {
			return err
		}
		if p != nil {
			t.processes = append(t.processes, p)
		}
	}
	t.processes.Sort()
	t.watch()
	states := make([]image.ProcessState, len(t.processes))
	for i, p := range t.processes {
		states[i] = image.ProcessState{PID: p.PID, PPID: p.Parent, SID: p.Session}
	}
	early := image.EarlyBirths(states)
	for _, p := range t.processes {
		p.Forked = p.Forked && (early[p.PID] == 0 || early[p.Parent] == 0) // else its shell is made before its parent's has memory
		p.Kin = p.Kin || p.Forked
		if parent := t.processes.Find(p.Parent); parent != nil {
			owner := t.processes.OwnerOf(parent)
			owner.Kin, owner.Lends = owner.Kin || p.Forked, owner.Lends || p.Shares.Memory()
			p.Forked = p.Forked && parent == owner && !p.Shares.Memory()
		}
	}
	if slices.EqualFunc(t.processes, t.plan.Processes, func(p *tracee.Process, planned PlanProcess) bool {
		return p.PID == planned.PID && p.Start == planned.StartTime
	}) {
		return nil
	}
	return t.replan()
}

// meet opens a process of the tree; nil if it has ended.
func (t *processTree) meet(pid int) (*tracee.Process, error) {
	refused := t.host.refuse(pid, t.config.Options)
	proc := procfs.Process{PID: pid}
	if stat, err := proc.ThreadStat(pid); tracee.Gone(err) || err == nil && stat.Exiting() && (len(refused) > 0 || !proc.Leaderless()) { // by now, if not when it was looked at
		// Its first thread may be the first to go. Those that are left when all stand still live on without it.
		if frozen, err := t.group.Frozen(); err != nil || !frozen {
			return nil, err
		}
	}
	for _, f := range refused {
		switch f.Code {
		case migrate.CodeNoSuchProcess, migrate.CodeZombie: // the dump finds those that are not asked for
			return nil, nil
		}
		t.dump.Blockers = append(t.dump.Blockers, f)
	}
	if err := t.blocked(); err != nil {
		return nil, err
	}
	p, err := tracee.Open(pid)
	if tracee.Gone(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	p.Descendant, p.Shares = true, task.Shares(pid, p.Parent)
	return p, nil
}

// replan notes what the tree consists of.
func (t *processTree) replan() error {
	before := t.plan.Processes
	t.plan.Processes = make([]PlanProcess, len(t.processes))
	for i, p := range t.processes {
		planned := PlanProcess{PID: p.PID, StartTime: p.Start}
		at := slices.IndexFunc(before, func(b PlanProcess) bool { return b.PID == planned.PID && b.StartTime == planned.StartTime })
		if at >= 0 {
			planned = before[at]
		}
		t.plan.Processes[i] = planned
	}
	return t.save()
}

// orphaned reports whether a process has another parent than when it was met, or less in common with that.
func orphaned(p *tracee.Process) bool {
	stat, err := procfs.Process{PID: p.PID}.Stat()
	return err != nil || stat.PPID != p.Parent || p.Shares != 0 && p.Shares != task.Shares(p.PID, p.Parent)
}

func (t *processTree) countLives() precopy.Lives {
	var started uint64
	var err error
	if t.births != nil {
		started, err = t.births.Count()
	} else {
		var newest []byte
		if newest, err = os.ReadFile("/proc/sys/kernel/ns_last_pid"); err == nil {
			started, err = strconv.ParseUint(strings.TrimSpace(string(newest)), 10, 64)
		}
	}
	if err != nil {
		t.unseen++ // nobody knows
	}
	lives := precopy.Lives{Started: started, Unseen: t.unseen, Marked: true}
	for _, p := range t.processes {
		counts, ok := t.dump.Witness.Marks(p.PID)
		lives.Marked, lives.Aliases = lives.Marked && ok, lives.Aliases+counts[marks.Aliases]
	}
	return lives
}

// endedInPart lists the processes of which nothing is left.
func (t *processTree) endedInPart() (ended []error) {
	for _, planned := range t.plan.Processes {
		at := slices.IndexFunc(t.processes, func(p *tracee.Process) bool { return p.PID == planned.PID })
		if at < 0 || t.processes[at].Ending() {
			ended = append(ended, fmt.Errorf("process %d", planned.PID))
		}
	}
	return ended
}

// leaveGroup moves all that is in the control group to where it has come from, with what it starts meanwhile.
func (t *processTree) leaveGroup(ctx context.Context) error {
	return t.group.Each(func(g freezer.Group) error {
		if err := moveAll(g, g.Parent()); err != nil {
			return err
		}
		return g.Remove(ctx)
	})
}

func moveAll(group, to freezer.Group) error {
	moved := make(map[int]bool)
	for {
		members, err := group.Processes()
		if err != nil {
			return err
		}
		// A first thread that has exited does not move with the others, and is listed as long as they live.
		members = slices.DeleteFunc(members, func(pid int) bool { return moved[pid] })
		if len(members) == 0 {
			return nil
		}
		for _, pid := range members {
			if err := to.Add(pid); err != nil && !errors.Is(err, unix.ESRCH) {
				return err
			}
			moved[pid] = true
		}
	}
}
