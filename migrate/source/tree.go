package source

import (
	"context"
	"errors"
	"fmt"
	"maps"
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
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/pageserver"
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
// is found by comparing that memory (object.go, lives).

// enclose puts the tree into a control group of its own, below the one that all of it is in, so that
// all limits stay in force.
func (m *Migration) enclose(ctx context.Context) error {
	m.plan.Group = m.group.Dir()
	if err := m.save(); err != nil {
		return err
	}
	m.grouped = true
	if err := m.group.Make(); err != nil {
		return fmt.Errorf("creating a cgroup for the process: %w", err)
	}
	if !m.dump.Inspect {
		m.births, _ = m.group.CountBirths() // without it, shared memory is compared more often than it need be
	}
	for joined := true; joined; { // who was looked at before may have got others' children since
		var err error
		if joined, err = m.joinAll(ctx); err != nil {
			return errors.Join(m.checkTree(), err)
		}
	}
	if err := m.follow(); err != nil {
		return err
	}
	for _, p := range m.processes {
		p.early = !m.plan.Checkpoint // which begins nothing as a copy
	}
	return nil
}

// joinAll puts all of the tree into the control group, as far as it can be seen now, and reports whether some were not there.
func (m *Migration) joinAll(ctx context.Context) (some bool, err error) {
	members, err := m.group.Processes()
	if err != nil {
		return false, err
	}
	all := append([]int{m.config.PID}, members...)
	for i := 0; i < len(all); i++ {
		// Now, as who ends while he joins leaves them to others.
		children, err := procfs.Process{PID: all[i]}.Children()
		if err != nil && !gone(err) {
			return some, err
		}
		joined, err := m.join(ctx, all[i])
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
func (m *Migration) join(ctx context.Context, pid int) (joined bool, err error) {
	err = m.host.apart(ctx, &m.config, pid, func(now freezer.Group) error {
		if now == m.group {
			return nil
		}
		if stat, err := (procfs.Process{PID: pid}).Stat(); err != nil || stat.Exiting() {
			m.ending = append(m.ending, pid)
			return err
		}
		if origin(now) != m.group.Parent() {
			m.dump.Block(migrate.CodeProcessState, "put both processes in the same cgroup, or migrate the descendant separately", "process %d, a descendant of process %d, is in a different cgroup, %s", pid, m.config.PID, now.Dir())
			return m.blocked()
		}
		err := m.group.Add(pid)
		joined = err == nil
		return err
	})
	if pid != m.config.PID && gone(err) {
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
	if gone(err) {
		err = fmt.Errorf("%w: process %d has exited", ErrProcess, pid)
	}
	if err != nil {
		return "", err
	}
	for name := range strings.SplitSeq(group.Dir(), "/") {
		migration := strings.TrimPrefix(name, groupPrefix) // without it where it arrives
		if migration != c.Migration && c.Live != nil && c.Live(migration) {
			return migration, nil
		}
	}
	return "", f(group)
}

// awaitEnded waits for those that are ending: to let go of much memory takes long, and who does that cannot be frozen,
// while all others stand still already.
func (m *Migration) awaitEnded(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()
	members, err := m.group.Processes()
	if err != nil {
		return err
	}
	for _, pid := range append(members, m.ending...) {
		for {
			stat, err := procfs.Process{PID: pid}.Stat()
			if err != nil || !stat.Exiting() || stat.State == 'Z' {
				break
			}
			select {
			case <-ctx.Done():
				return fmt.Errorf("%w: process %d has been exiting for %v", resource.ErrTryAgain, pid, endTimeout)
			case <-time.After(time.Millisecond):
			}
		}
	}
	return nil
}

const endTimeout = 10 * time.Second

// awaitExecuted waits until none of the processes is about to execute a program (resource.Executing).
func awaitExecuted(ctx context.Context, pids []int) error {
	for _, pid := range pids {
		for {
			parent, is := resource.Executing(pid, false)
			if !is {
				break
			}
			select {
			case <-ctx.Done():
				return fmt.Errorf("%w: process %d is blocked in vfork(2) until its child, process %d, executes a program", resource.ErrTryAgain, parent, pid)
			case <-time.After(time.Millisecond):
			}
		}
	}
	return nil
}

// follow takes in what the tree has started, and lets go of what has ended. None of it is stopped by ptrace.
func (m *Migration) follow() error {
	if err := m.checkTree(); err != nil {
		return err
	}
	members, err := m.group.Processes()
	if err != nil {
		return err
	}
	m.drop((*process).hasEnded)
	if err := m.checkMembers(members); err != nil {
		return err
	}
	return m.take(members)
}

// checkMembers reports a process that is not among those in the control group: it is not frozen with the others.
func (m *Migration) checkMembers(members []int) error {
	for _, p := range m.processes {
		if p.living == p.pid && slices.Contains(members, p.pid) || m.group.Was(p.pid) { // a first thread that has exited stays listed
			continue
		}
		stat, err := procfs.Process{PID: p.pid}.Stat()
		switch gone := err != nil || stat.Exiting(); { // who is about to exit is in no group any more
		case gone && !p.below:
			return fmt.Errorf("%w: process %d is exiting", ErrProcess, p.pid)
		case !gone:
			m.dump.Block(migrate.CodeProcessState, "try again", "process %d was moved to another cgroup during the migration", p.pid)
			return m.blocked()
		}
	}
	return nil
}

// drop lets go of processes, of those that have another parent than before, and of all below them. Who is still there,
// if only with the memory of another program, is met as a new process, and so are all in a session that he leads: the
// destination cannot make him before they are gone.
func (m *Migration) drop(which func(*process) bool) {
	dropped, again := make(map[int]bool), make(map[int]bool)
	for _, p := range m.processes {
		if p.below && (which(p) || p.orphaned()) {
			dropped[p.pid], again[p.pid] = true, !p.exited()
		}
	}
	for before := 0; before < len(dropped); {
		before = len(dropped)
		for _, p := range m.processes {
			if p.below && !dropped[p.pid] && (dropped[p.parent] || again[p.session]) {
				dropped[p.pid], again[p.pid] = true, !p.exited()
			}
		}
	}
	m.processes = slices.DeleteFunc(m.processes, func(p *process) bool {
		if !dropped[p.pid] {
			return false
		}
		maps.DeleteFunc(m.memory.processes, func(_ pageserver.SpaceID, of *process) bool { return of == p })
		_ = p.close() // if it fails, that is as it was tracked, and has ended
		m.dump.Forget(p.pid)
		m.unseen++
		return true
	})
}

// take takes processes in that are not known yet, if they are still there. Those that are about to execute a program
// are met when they have.
func (m *Migration) take(pids []int) error {
	known := m.pids()
	for _, pid := range pids {
		if slices.Contains(known, pid) {
			continue
		}
		if _, is := resource.Executing(pid, true); is {
			continue
		}
		p, err := m.meet(pid)
		if err != nil {
			return err
		}
		if p != nil {
			m.processes = append(m.processes, p)
		}
	}
	m.sort()
	states := make([]image.ProcessState, len(m.processes))
	for i, p := range m.processes {
		states[i] = image.ProcessState{PID: p.pid, PPID: p.parent, SID: p.session}
	}
	early := image.EarlyBirths(states)
	for _, p := range m.processes {
		p.forked = p.forked && (early[p.pid] == 0 || early[p.parent] == 0) // else its shell is made before its parent's has memory
		p.kin = p.kin || p.forked
		if parent := m.process(p.parent); parent != nil {
			owner := m.ownerOf(parent)
			owner.kin, owner.lends = owner.kin || p.forked, owner.lends || p.shares.Memory()
			p.forked = p.forked && parent == owner && !p.shares.Memory()
		}
	}
	if slices.EqualFunc(m.processes, m.plan.Processes, func(p *process, planned PlanProcess) bool {
		return p.pid == planned.PID && p.start == planned.StartTime
	}) {
		return nil
	}
	return m.replan()
}

// meet opens a process of the tree; nil if it has ended.
func (m *Migration) meet(pid int) (*process, error) {
	refused := m.host.refuse(pid, m.config.Options)
	proc := procfs.Process{PID: pid}
	if stat, err := proc.ThreadStat(pid); gone(err) || err == nil && stat.Exiting() && (len(refused) > 0 || !proc.Leaderless()) { // by now, if not when it was looked at
		// Its first thread may be the first to go. Those that are left when all stand still live on without it.
		if frozen, err := m.group.Frozen(); err != nil || !frozen {
			return nil, err
		}
	}
	for _, f := range refused {
		switch f.Code {
		case migrate.CodeNoSuchProcess, migrate.CodeZombie: // the dump finds those that are not asked for
			return nil, nil
		}
		m.dump.Blockers = append(m.dump.Blockers, f)
	}
	if err := m.blocked(); err != nil {
		return nil, err
	}
	p, err := openProcess(pid)
	if gone(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	p.below, p.shares = true, resource.Shares(pid, p.parent)
	return p, nil
}

// gone reports that something was not there as its process has ended.
func gone(err error) bool {
	return errors.Is(err, ErrProcess) || errors.Is(err, procfs.ErrGone) || errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH)
}

// sort puts parents before their children.
func (m *Migration) sort() {
	parents := make(map[int]int)
	for _, p := range m.processes {
		parents[p.pid] = p.parent
	}
	depth := func(pid int) (n int) {
		for parent, inside := parents[pid]; inside && n < len(parents); parent, inside = parents[parent] {
			n++
		}
		return n
	}
	slices.SortStableFunc(m.processes[1:], func(a, b *process) int { return depth(a.pid) - depth(b.pid) })
}

// process is the process of the tree that has an id; nil: none has.
func (m *Migration) process(pid int) *process {
	if i := slices.IndexFunc(m.processes, func(p *process) bool { return p.pid == pid }); i >= 0 {
		return m.processes[i]
	}
	return nil
}

// replan notes what the tree consists of.
func (m *Migration) replan() error {
	before := m.plan.Processes
	m.plan.Processes = make([]PlanProcess, len(m.processes))
	for i, p := range m.processes {
		planned := PlanProcess{PID: p.pid, StartTime: p.start}
		at := slices.IndexFunc(before, func(b PlanProcess) bool { return b.PID == planned.PID && b.StartTime == planned.StartTime })
		if at >= 0 {
			planned = before[at]
		}
		m.plan.Processes[i] = planned
	}
	return m.save()
}

// checkTree reports that the process that was named is not what it was.
func (m *Migration) checkTree() error { return m.processes[0].check() }

// hasEnded reports whether a process is gone that may end without harm to the migration.
func (p *process) hasEnded() bool { return p.below && p.check() != nil }

// orphaned reports whether a process has another parent than when it was met, or less in common with that.
func (p *process) orphaned() bool {
	stat, err := procfs.Process{PID: p.pid}.Stat()
	return err != nil || stat.PPID != p.parent || p.shares != 0 && p.shares != resource.Shares(p.pid, p.parent)
}

// lives changes when something may have written to shared memory of which no tracker tells.
type lives struct {
	started uint64 // by the tree, or if that cannot be counted the id that the kernel has given out last
	unseen  int
}

func (m *Migration) countLives() lives {
	var started uint64
	var err error
	if m.births != nil {
		started, err = m.births.Count()
	} else {
		var newest []byte
		if newest, err = os.ReadFile("/proc/sys/kernel/ns_last_pid"); err == nil {
			started, err = strconv.ParseUint(strings.TrimSpace(string(newest)), 10, 64)
		}
	}
	if err != nil {
		m.unseen++ // nobody knows
	}
	return lives{started, m.unseen}
}
