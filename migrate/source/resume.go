package source

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/parasite"
)

const (
	// undoTimeout is how long undoing may take, whatever the caller's context says.
	undoTimeout = 30 * time.Second
	// The destination may hold the locks until it has heard that its shell is
	// not needed. It is asked again so often, for so long.
	lockEvery = 5 * time.Millisecond
	lockFor   = 3 * time.Second
	// A thread that is found in the middle of a remote call gets so much time,
	// and if that is not sure, so often.
	inCallFor    = 2 * time.Millisecond
	perhapsTries = 25
)

// Resumed is how the process goes on at the source.
type Resumed struct {
	// KilledAtSource says that it does not: somebody killed it while it was frozen.
	// Ended says that it had ended by then.
	KilledAtSource bool
	Ended          bool
	// Lost is what the process does not have any more, for people; empty if it
	// is as before. File locks are free while it stands still, and another
	// process may take one.
	Lost string
	// Downtime is from the first thread stopped to the last one resumed; zero
	// if the process was not frozen.
	Downtime time.Duration
	PhasesMS map[string]float64
}

// Resume undoes everything, in whatever state the migration is, and lets the
// process go on as before; it also closes the connection to the destination.
// Called again it returns the same, and after an error it goes on with what is
// left to undo. If the process itself cannot be mended, it stands still for a
// while in the hope of another try, and then runs all the same.
func (m *Migration) Resume(ctx context.Context) (Resumed, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	err := m.resume(ctx)
	m.resumed.Lost = m.plan.Lost
	return m.resumed, err
}

func (m *Migration) resume(ctx context.Context) error {
	if m.over {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	// The destination lets go of what it has, file locks too. Closing can take
	// seconds if it does not listen (TLS says goodbye), and the process waits, or
	// who wants to reach it.
	if m.conn != nil {
		m.host.background.Go(func() { _ = m.conn.Close() })
	}
	m.resuming = true
	frozenAt := m.plan.FrozenAt
	start := time.Now()
	if err := m.catch(ctx); err != nil {
		return fmt.Errorf("resuming the process: %w", err)
	}
	if !m.recovered { // catch has done that otherwise, if it was still to be done
		m.putWaitingBack()
		m.resumeConnections()
	}
	// Nobody ends by himself as long as the tree stands still.
	var killed bool
	var killedInPart []error
	if m.still {
		killed, killedInPart = m.ended(), m.endedInPart()
	}
	if err := m.thaw(); err != nil {
		return fmt.Errorf("resuming the process: %w", err)
	}
	var errs []error
	taken, lockErr := m.retakeLocks(ctx)
	if !killed && !m.ended() { // before the plan forgets the locks
		m.lose("killed while frozen: ", killedInPart...)
		m.lose("file locks lost: ", taken...)
		if m.plan.Unlocked {
			m.lose("", errors.New("the agent died while transferring file locks: the process may have run without them for a while, and any that it released in that time were reacquired"))
		}
		if lockErr != nil {
			m.lose("", lockErr)
		}
	}
	// The plan must not say any more what would harm the process once it runs.
	m.plan = m.plan.settled()
	errs = append(errs, m.save())
	for _, p := range m.processes {
		errs = append(errs, p.release())
	}
	switch {
	case killed:
		m.resumed.KilledAtSource = true
	case m.ended():
		m.resumed.Ended = !m.resumed.KilledAtSource // by what another try knew
	default:
		errs = append(errs, lockErr)
	}
	m.still = false
	if frozenAt != 0 {
		var err error
		m.resumed.Downtime, err = m.stood(frozenAt)
		errs = append(errs, err)
		m.spent(migrate.PhaseResume, time.Since(start))
		m.resumed.PhasesMS = m.Measured().PhasesMS
	}
	m.deliverHeld(ctx)
	if err := m.endHold(); err != nil { // to be tried again
		return fmt.Errorf("resuming the process: %w", errors.Join(append(errs, err)...))
	}
	errs = append(errs, m.leave(ctx))
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("resuming the process: %w", err)
	}
	return nil
}

// thaw thaws the group, if it still exists. Threads that are frozen, but not stopped by ptrace, would see their system
// calls interrupted: they are stopped for the moment.
func (m *Migration) thaw() error {
	if !m.grouped {
		return nil
	}
	if frozen, err := m.group.Frozen(); err != nil || !frozen {
		return err
	}
	members, err := m.group.Processes()
	for _, p := range m.processes {
		if p.stopped != nil {
			members = slices.DeleteFunc(members, func(pid int) bool { return pid == p.pid })
		}
	}
	if len(members) == 0 {
		return errors.Join(err, m.group.Thaw())
	}
	tracer := parasite.NewTracer()
	errs := []error{err}
	for _, pid := range members {
		target, err := tracer.Seize(pid)
		if err == nil {
			err = target.StopWaiting(context.Background())
		}
		if !errors.Is(err, parasite.ErrGone) {
			errs = append(errs, err)
		}
	}
	return errors.Join(append(errs, m.group.Thaw(), tracer.Close())...)
}

// stood is how long the process has stood still.
func (m *Migration) stood(frozenAt int64) (time.Duration, error) {
	if !m.frozen.IsZero() {
		return time.Since(m.frozen), nil
	}
	now, err := bootClock()
	return time.Duration(max(now-frozenAt, 0)), err
}

// ended reports whether nothing of the tree is left.
func (m *Migration) ended() bool {
	return !slices.ContainsFunc(m.processes, func(p *process) bool { return !p.ending() })
}

// endedInPart lists the processes of which nothing is left.
func (m *Migration) endedInPart() (ended []error) {
	for _, planned := range m.plan.Processes {
		at := slices.IndexFunc(m.processes, func(p *process) bool { return p.pid == planned.PID })
		if at < 0 || m.processes[at].ending() {
			ended = append(ended, fmt.Errorf("process %d", planned.PID))
		}
	}
	return ended
}

// retakeLocks takes file locks back that were released for the destination.
// taken are those that somebody else has kept for too long: without them the
// process runs on all the same.
func (m *Migration) retakeLocks(ctx context.Context) (taken []error, err error) {
	if m.plan.Locks == nil {
		return nil, nil
	}
	var left []*parasite.Process
	locks := *m.plan.Locks
	locks.Processes = nil
	for _, p := range m.processes {
		at := slices.IndexFunc(m.plan.Locks.Processes, func(l image.Process) bool { return l.PID == p.pid })
		if at < 0 || p.ending() { // of a killed one threads are left until its tracer lets go of them
			continue
		}
		if p.stopped == nil {
			return nil, fmt.Errorf("reacquiring file locks: process %d is not stopped", p.pid)
		}
		left, locks.Processes = append(left, p.stopped), append(locks.Processes, m.plan.Locks.Processes[at])
	}
	if len(left) == 0 {
		return nil, nil
	}
	if m.plan.Unlocked {
		locks.Processes = resource.StillOpen(&locks)
	}
	// What came before may have used up the caller's time.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	giveUp := time.After(lockFor)
	for {
		for i, p := range left {
			if len(locks.Processes[i].Locks) > 0 {
				m.mapScratchAgain(ctx, p)
			}
		}
		taken, err = resource.RetakeLocks(ctx, &locks, left)
		if err != nil || len(taken) == 0 {
			return taken, err
		}
		select {
		case <-giveUp:
			return taken, nil
		default:
		}
		if err := m.waitFrozen(ctx, lockEvery); err != nil {
			return taken, err
		}
	}
}

// waitFrozen lets time pass in which the tree does not run if this agent dies. Remote calls cannot be made meanwhile.
func (m *Migration) waitFrozen(ctx context.Context, d time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	_ = m.group.Freeze(ctx) // ptrace holds it all the same
	<-ctx.Done()
	return m.thaw()
}

// mayHaveRun notes that the tree was let go of, though the next agent may find it frozen: its sockets are its own again, and its
// file locks may have been free.
func (m *Migration) mayHaveRun() {
	unlocked := m.plan.Unlocked || m.plan.Locks != nil
	if unlocked == m.plan.Unlocked && len(m.plan.Connections)+len(m.plan.Looked) == 0 {
		return
	}
	m.plan.Unlocked, m.plan.Connections, m.plan.Looked = unlocked, nil, nil
	_ = m.save() // a failure is no reason for the process not to run
}

// lose notes what the process does not have any more, in the plan: another try, or another agent, does not come across it again.
func (m *Migration) lose(what string, lost ...error) {
	if len(lost) == 0 {
		return
	}
	what += strings.ReplaceAll(errors.Join(lost...).Error(), "\n", "; ")
	switch {
	case strings.Contains(m.plan.Lost, what): // by another try
		return
	case m.plan.Lost != "":
		m.plan.Lost += "; "
	}
	m.plan.Lost += what
	_ = m.save() // a failure is no reason for the process not to run
}

// leave moves the tree back to where it was, ends the tracking and lets go of
// everything. After an error it may be called again.
func (m *Migration) leave(ctx context.Context) error {
	if m.grouped {
		if m.left.IsZero() {
			m.left = time.Now()
		}
		if err := m.leaveGroup(ctx); err != nil {
			if time.Since(m.left) < leaveFor {
				return err
			}
			// Others wait for the end of this, and the process runs.
			m.lose("the process remains in the migration's cgroup: ", err)
		}
		m.grouped = false
	}
	// What is only ours goes away whatever it says.
	m.over = true
	var errs []error
	for _, p := range m.processes {
		errs = append(errs, p.close())
	}
	m.closeStorage()
	if m.dump != nil {
		errs = append(errs, m.dump.Close())
	}
	if m.births != nil {
		errs = append(errs, m.births.Close())
	}
	return errors.Join(errs...)
}

// leaveFor is how long it is tried.
const leaveFor = time.Minute

// leaveGroup moves all that is in the control group to where it has come from, with what it starts meanwhile.
func (m *Migration) leaveGroup(ctx context.Context) error {
	moved := make(map[int]bool)
	for {
		members, err := m.group.Processes()
		if err != nil {
			return err
		}
		// A first thread that has exited does not move with the others, and is listed as long as they live.
		members = slices.DeleteFunc(members, func(pid int) bool { return moved[pid] })
		if len(members) == 0 {
			return m.group.Remove(ctx)
		}
		for _, pid := range members {
			if err := m.group.Parent().Add(pid); err != nil && !errors.Is(err, unix.ESRCH) {
				return err
			}
			moved[pid] = true
		}
	}
}

// Recover takes up what an agent that died has left of a migration, by the plan
// that was saved last. Only Resume and Dispose can be called.
func (h *Host) Recover(_ context.Context, plan Plan, save func(Plan) error) (*Migration, error) {
	m := &Migration{host: h, config: Config{Migration: plan.Migration, Epoch: plan.Epoch, Save: save}, recovered: true, plan: plan, group: freezer.At(plan.Group), grouped: plan.Group != ""}
	m.gauges.measured.PhasesMS = make(map[string]float64)
	for _, planned := range plan.Processes {
		if planned.Vacated {
			continue
		}
		stat, err := procfs.Process{PID: planned.PID}.Stat()
		if errors.Is(err, procfs.ErrGone) || err == nil && (stat.StartTime != planned.StartTime || stat.State == 'Z') {
			continue // it is gone, and its PID perhaps another's by now
		}
		if err != nil {
			return nil, errors.Join(err, m.closeAll())
		}
		p, err := openProcess(planned.PID)
		if gone(err) {
			continue
		}
		if err != nil {
			return nil, errors.Join(err, m.closeAll())
		}
		p.planned = planned
		m.processes = append(m.processes, p)
	}
	if plan.FrozenAt != 0 {
		// An agent that dies while it takes the image leaves a tree that runs on.
		frozen, err := m.group.Frozen()
		if err != nil {
			return nil, errors.Join(err, m.closeAll())
		}
		_, err = os.Stat(plan.Group)
		m.still = frozen || errors.Is(err, os.ErrNotExist)
	}
	return m, nil
}

func (m *Migration) closeAll() error {
	var errs []error
	for _, p := range m.processes {
		errs = append(errs, p.close())
	}
	return errors.Join(errs...)
}

// mendFor is how long a process stands still that cannot be mended: most of all
// while one of its threads sleeps uninterruptibly in the kernel.
const mendFor = time.Minute

// catch stops a tree that another agent has left somewhere in the middle, and
// mends what it has left in it. A tree that is thawed and in which nothing is
// to be mended runs already: it is left alone. After an error the tree is as it
// was.
func (m *Migration) catch(ctx context.Context) error {
	if !m.recovered || !m.grouped {
		return nil
	}
	frozen, err := m.group.Frozen()
	if err != nil || !frozen && !m.plan.mends() {
		return err
	}
	members, err := m.group.Processes()
	if err != nil || len(members) == 0 {
		return err // it was never moved into the group
	}
	if m.caught.IsZero() {
		m.caught = time.Now()
	}
	if frozen { // what follows may let it run for moments
		m.resumeConnections()
	} else {
		m.mayHaveRun()
	}
	// A program may block all signals for reasons of its own. One that was frozen without its locks is not to run for so weak a sign:
	// as a rule it was frozen between calls.
	tries := perhapsTries
	if frozen && m.plan.Locks != nil {
		tries = 0
	}
	if err = m.mend(ctx, tries); err == nil {
		return nil
	}
	if frozen {
		again, cancel := context.WithTimeout(context.WithoutCancel(ctx), standTimeout)
		err = errors.Join(err, m.group.Freeze(again))
		cancel()
	} else {
		err = errors.Join(err, m.thaw())
	}
	for _, p := range m.processes {
		err = errors.Join(err, p.release())
	}
	if time.Since(m.caught) < mendFor {
		return err
	}
	m.lose("the process could not be repaired after the agent restarted: ", err)
	return nil
}

// mend stops the tree and takes what is ours out of it.
func (m *Migration) mend(ctx context.Context, tries int) error {
	if err := m.stopOutside(ctx, tries); err != nil {
		return err
	}
	for _, p := range m.processes {
		if m.plan.Injecting {
			if err := p.closeUserfaultfds(ctx); err != nil {
				return err
			}
		}
		for _, planned := range m.plan.Processes {
			if err := p.unmapScratch(ctx, planned.Scratch); err != nil {
				return err
			}
		}
	}
	return nil
}

// stopOutside stops the tree when none of its threads is in the middle of a
// remote call: one that the dead agent has begun is still carried out, and
// could make what is about to be looked for. If that is not sure, it is tried so often.
func (m *Migration) stopOutside(ctx context.Context, tries int) error {
	for try := 0; ; try++ {
		if err := m.stop(ctx); err != nil {
			return err
		}
		inCall, err := m.inCall()
		if err != nil {
			return err
		}
		if inCall == certainlyNot || inCall == perhaps && try >= tries {
			return nil
		}
		m.mayHaveRun()
		if err := m.release(); err != nil {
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

func (m *Migration) inCall() (int, error) {
	const unblockable = 1<<(unix.SIGKILL-1) | 1<<(unix.SIGSTOP-1)
	found := certainlyNot
	for _, p := range m.processes {
		for _, tid := range p.stopped.ThreadIDs() {
			thread := p.stopped.Thread(tid)
			if s := p.planned.Scratch; s != nil {
				regs := thread.Registers()
				if at := regs.Rip - uint64(s.Code); at < image.PageSize {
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
func (p *Plan) mends() bool {
	return p.Injecting || p.Locks != nil ||
		slices.ContainsFunc(p.Processes, func(p PlanProcess) bool { return p.Scratch != nil })
}

// closeUserfaultfds closes ours inside the stopped process.
func (p *process) closeUserfaultfds(ctx context.Context) error {
	now, err := userfaultfds(p.pid)
	if err != nil {
		return err
	}
	for _, fd := range now {
		if _, err := p.stopped.First().Syscall(ctx, unix.SYS_CLOSE, uintptr(fd)); err != nil {
			return fmt.Errorf("closing descriptor %d in process %d: %w", fd, p.pid, err)
		}
	}
	return nil
}

// unmapScratch unmaps, inside the stopped process, memory of ours that another
// agent has left there. A program that was executed since may have its own in that place.
func (p *process) unmapScratch(ctx context.Context, scratch *parasite.Scratch) error {
	if scratch == nil || !p.stopped.HasScratch(*scratch) {
		return nil
	}
	vmas, err := procfs.Process{PID: p.pid}.Maps()
	if err != nil {
		return err
	}
	// The kernel may have joined it with memory of the program's.
	there := func(ours image.AddressRange, protection int) bool {
		return slices.ContainsFunc(vmas, func(v procfs.VMA) bool {
			return v.Start <= ours.Start && ours.End <= v.End && v.Prot == protection && !v.Shared && v.Name == ""
		})
	}
	all := scratchRanges(scratch)
	code, data := all[0], all[1]
	if !there(code, unix.PROT_READ|unix.PROT_EXEC) { // it is mapped first and unmapped last: the data there is the program's
		return nil
	}
	ranges := []image.AddressRange{code}
	if there(data, unix.PROT_READ|unix.PROT_WRITE) {
		ranges = []image.AddressRange{data, code}
	}
	for _, ours := range ranges {
		if _, err := p.stopped.First().Syscall(ctx, unix.SYS_MUNMAP, uintptr(ours.Start), uintptr(ours.Bytes())); err != nil {
			return fmt.Errorf("unmapping memory at %#x in process %d: %w", ours.Start, p.pid, err)
		}
	}
	return nil
}
