package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/parasite"
)

// A builder creates the skeleton processes and drives them through ptrace. It is
// closed when they are prepared.
type builder struct {
	*reservation
	memory    *memory
	tracer    *parasite.Tracer // of the first process; see giveTracers
	processes []*process
	terminals stdio.Terminals
}

// create makes all processes with all threads of the inventory.
func (b *builder) create(ctx context.Context) error {
	b.tracer = parasite.NewTracer()
	b.terminals = make(stdio.Terminals)
	if err := b.follow(ctx, b.config.Inventory.Layout(0).Processes); err != nil {
		return err
	}
	for _, p := range b.processes {
		p.space = 0 // the inventory's numbers are another look's: who has executed a program since may have the same
	}
	return nil
}

// follow gives the shell just these processes. Sessions are entered by birth: who leads one comes before who is in it.
func (b *builder) follow(ctx context.Context, states []image.ProcessState) error {
	if err := b.endOthers(ctx, states); err != nil {
		return err
	}
	there := make(map[int]*process, len(states)) // nil: not yet
	for i := range states {
		there[states[i].PID] = nil
	}
	awaited := func(pid int) bool {
		p, wanted := there[pid]
		return wanted && p == nil
	}
	early := image.EarlyBirths(states)
	var follow func(*image.ProcessState) error
	follow = func(state *image.ProcessState) error {
		p, err := b.followOne(ctx, there[state.PPID], state)
		if err != nil {
			return err
		}
		there[state.PID] = p
		if p.session != state.SID {
			for i := range states {
				if child := &states[i]; child.PPID == state.PID && early[child.PID] != 0 && early[child.PID] == p.session {
					if err := follow(child); err != nil {
						return err
					}
				}
			}
			if err := p.lead(ctx); err != nil { // before it has other children, who are in its session
				return err
			}
		}
		return b.followTerminal(ctx, p, state)
	}
	for left := states; len(left) > 0; {
		var next []image.ProcessState
		for i := range left {
			switch state := &left[i]; {
			case !awaited(state.PID):
			case awaited(state.PPID) || awaited(b.beside(state.PID)) || state.SID != state.PID && awaited(state.SID):
				next = append(next, *state)
			default:
				if err := follow(state); err != nil {
					return err
				}
			}
		}
		if len(next) == len(left) {
			return fmt.Errorf("process %d is its own ancestor, or its session leader is one of its descendants", left[0].PID)
		}
		left = next
	}
	b.processes = make([]*process, len(states))
	for i := range states {
		b.processes[i] = there[states[i].PID]
	}
	return b.giveTracers(ctx)
}

// followOne finds the shell of a process, or makes it.
func (b *builder) followOne(ctx context.Context, parent *process, state *image.ProcessState) (*process, error) {
	p := processOf(b.processes, state.PID)
	known := p != nil && p.space == state.Space && state.Space != 0
	moved := p != nil && (p.parent != parent || p.shares != state.Shares || p.session != state.SID && state.SID != state.PID)
	switch {
	case known && moved:
		return nil, fmt.Errorf("process %d changed its parent or session during pre-copy", state.PID)
	case !known:
		if moved || p != nil && state.Forked {
			if err := b.endLeader(ctx, p); err != nil {
				return nil, err
			}
			p = nil
		}
		var err error
		if p, err = b.makeProcess(ctx, p, parent, state); err != nil {
			return nil, fmt.Errorf("creating skeleton process %d: %w", state.PID, err)
		}
	}
	return p, nil
}

// followTerminal gives a process the controlling terminal that it has, or takes it away.
func (b *builder) followTerminal(ctx context.Context, p *process, state *image.ProcessState) (err error) {
	if p.tty == state.TTY {
		return nil
	}
	if p.tty != 0 {
		err = b.terminals.Leave(ctx, p.Process, p.tty)
	}
	if state.TTY != 0 && err == nil {
		err = b.terminals.Control(ctx, p.Process, state.TTY)
	}
	p.tty = state.TTY
	return err
}

// endOthers ends the shells of processes that have ended, children first: those whose parent is there are forgotten at once.
func (b *builder) endOthers(ctx context.Context, states []image.ProcessState) error {
	for _, p := range slices.Backward(slices.Clone(b.processes)) {
		if slices.ContainsFunc(states, func(state image.ProcessState) bool { return state.PID == p.PID() }) {
			continue
		}
		if err := b.end(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

func (b *builder) end(ctx context.Context, p *process) error {
	b.memory.removeProcess(pageserver.SpaceID(p.space))
	b.processes = slices.DeleteFunc(b.processes, func(other *process) bool { return other == p })
	err := errors.Join(p.retireAll(ctx), p.Kill()) // a robust list would reach into shared memory
	if p.signal != unix.SIGCHLD && slices.Contains(b.processes, p.parent) {
		err = errors.Join(err, task.ForgetChild(ctx, p.parent.Process, p.PID(), p.signal))
	}
	if t := p.Tracer(); t != b.tracer && !slices.ContainsFunc(b.processes, func(other *process) bool { return other.Tracer() == t }) {
		err = errors.Join(err, t.Close())
	}
	if err != nil {
		return fmt.Errorf("terminating skeleton process %d: %w", p.PID(), err)
	}
	return nil
}

// endLeader ends a process that is to be made again, and who is in a session that it leads: as long as somebody is, its id
// is taken. They begin anew with it.
func (b *builder) endLeader(ctx context.Context, leader *process) error {
	if leader.session == leader.PID() && leader.tty != 0 { // or the terminal would hang up
		if err := b.terminals.Leave(ctx, leader.Process, leader.tty); err != nil {
			return err
		}
	}
	var ended []int
	for _, p := range slices.Backward(slices.Clone(b.processes)) {
		if p != leader && p.session != leader.PID() {
			continue
		}
		if err := b.end(ctx, p); err != nil {
			return err
		}
		ended = append(ended, p.PID())
	}
	b.awaitForgotten(ctx, ended)
	return nil
}

// makeProcess makes a process with the right id, and its threads. If it is there already, it has executed another
// program, or only kept the id.
func (b *builder) makeProcess(ctx context.Context, p, parent *process, state *image.ProcessState) (_ *process, err error) {
	if p != nil {
		if err := p.retireAll(ctx); err != nil {
			return nil, err
		}
		b.memory.removeProcess(pageserver.SpaceID(p.space))
	} else if p, err = b.cloneProcess(ctx, parent, state); err != nil {
		return nil, err
	}
	p.space, p.applied = state.Space, nil
	known := b.config.Inventory.Processes
	if at := slices.IndexFunc(known, func(k image.Process) bool { return k.PID == state.PID }); at >= 0 && len(state.Threads) > 1 {
		if err := kind.GrowTable(ctx, p.Process, &known[at]); err != nil {
			return nil, err
		}
	}
	switch {
	case state.Space == 0:
		return p, nil
	case state.Forked:
		if err := b.memory.copyProcess(pageserver.SpaceID(p.space), p, parent); err != nil {
			return nil, err
		}
		if err := p.moveScratchAway(ctx, state.Mappings); err != nil {
			return nil, err
		}
		if err := b.placeKernelMappings(ctx, p, state.Mappings); err != nil {
			return nil, err
		}
		return p, p.setThreads(ctx, state.Threads)
	}
	return p, b.furnish(ctx, p, state)
}

// cloneProcess makes a process as its parent's child, or as an orphan if that stays behind or is in another session.
func (b *builder) cloneProcess(ctx context.Context, parent *process, state *image.ProcessState) (made *process, err error) {
	args := parasite.CloneArgs{Flags: uint64(state.Shares), TID: state.PID, ExitSignal: unix.Signal(state.ExitSignal)}
	root := b.managed.workload != nil && len(b.processes) == 0
	if !root {
		b.awaitFree(ctx, state.PID) // who had the id may just have been ended
	}
	switch {
	case root:
		made, err = b.makeRoot(ctx, state)
	case parent == nil && b.managed.groups[state.PID] != freezer.Group{}:
		made, err = b.makeCompanion(ctx, state)
	case parent == nil || parent.session != state.SID && state.SID != state.PID:
		made, err = b.cloneOrphan(ctx, parent, state)
	case state.Forked:
		made, err = parent.cloneWhole(ctx, args)
	default:
		made, err = parent.cloneEmpty(ctx, args)
	}
	if err != nil {
		return nil, pidTaken(err, state.PID, state.PID)
	}
	made.parent, made.shares, made.signal = parent, state.Shares, args.ExitSignal
	b.processes = append(b.processes, made)
	if !slices.Contains(b.plan.PIDs, state.PID) {
		b.plan.PIDs = append(b.plan.PIDs, state.PID)
		if err := b.save(); err != nil {
			return nil, err
		}
	}
	if len(b.processes) == 1 && b.ids == nil && !root { // the others are born in the group
		return made, b.enter(state.PID)
	}
	return made, nil
}

// cloneOrphan has a process made by another one that ends then. Its parent adopts it (PR_SET_CHILD_SUBREAPER); if that is nil, the
// first process of the namespace does.
func (b *builder) cloneOrphan(ctx context.Context, parent *process, state *image.ProcessState) (_ *process, err error) {
	if state.Forked || state.Shares != 0 {
		return nil, errors.New("it shares state with a parent that is missing or in another session")
	}
	if parent != nil {
		adopts := func(does uintptr) error {
			_, err := parent.First().Syscall(ctx, unix.SYS_PRCTL, unix.PR_SET_CHILD_SUBREAPER, does)
			return err
		}
		if err := adopts(1); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, adopts(0)) }()
	}
	first, err := b.makeFirst(ctx, parent, state)
	if err != nil {
		return nil, err
	}
	made, err := first.cloneEmpty(ctx, parasite.CloneArgs{TID: state.PID, ExitSignal: unix.SIGCHLD})
	if err = errors.Join(err, first.Kill()); err != nil || parent == nil {
		return made, err
	}
	stat, err := procfs.Process{PID: state.PID}.Stat()
	if err == nil && stat.PPID != parent.PID() {
		err = fmt.Errorf("its session, %d, has members that are not descendants of its parent", state.SID)
	}
	return made, err
}

// makeFirst makes the process whose child an orphan is at first. It is in the session that this one
// is to be in, unless it is to lead it. If who led that has ended, the first process here has its id.
func (b *builder) makeFirst(ctx context.Context, parent *process, state *image.ProcessState) (*process, error) {
	if len(b.processes) == 0 {
		first, err := b.launch(ctx)
		if err == nil && b.ids != nil {
			if first, err = b.seclude(ctx, first); err != nil {
				err = fmt.Errorf("creating a PID namespace: %w", err)
			}
		}
		return &process{Process: first}, err
	}
	from, args := cmp.Or(parent, processOf(b.processes, b.beside(state.PID)), b.processes[0]), parasite.CloneArgs{TID: b.ids.spare(), ExitSignal: unix.SIGCHLD}
	if at := slices.IndexFunc(b.processes, func(p *process) bool { return p.session == state.SID }); at >= 0 {
		from = b.processes[at]
	} else if state.SID != state.PID {
		args.TID = state.SID
		b.awaitFree(ctx, state.SID)
	}
	first, err := from.cloneEmpty(ctx, args)
	if err != nil || args.TID != state.SID {
		return first, pidTaken(err, args.TID, args.TID)
	}
	if err := first.lead(ctx); err != nil {
		return nil, errors.Join(err, first.Kill())
	}
	return first, nil
}

// launch makes a process whose children live in a time namespace that continues the clocks: a process cannot choose those
// that it lives with itself.
func (b *builder) launch(ctx context.Context) (*parasite.Process, error) {
	first, err := b.tracer.Launch(ctx)
	if err != nil {
		return nil, err
	}
	// Whoever ends while the shell is made is forgotten at once, and its parent hears nothing of it.
	if err = errors.Join(task.IgnoreChildren(ctx, first), task.LeaveKeyring(ctx, first)); err == nil {
		err = setClocks(ctx, first, b.clocks())
	}
	if err != nil {
		return nil, errors.Join(err, first.Kill())
	}
	return first, nil
}

// clocks are what the source's should be by now. How long the inventory was on
// its way only the hosts' real-time clocks could tell, which may disagree by any
// time: they are believed within what a network takes. What is too little, is
// waited for when the state arrives (awaitClocks).
func (b *builder) clocks() image.Clocks {
	const longestWay = 250 * time.Millisecond
	c := b.config.Inventory.Clocks
	known := time.Since(b.config.InventoryRead)
	elapsed := min(max(time.Duration(time.Now().UnixNano()-c.Realtime), known), known+longestWay)
	c.Monotonic += int64(elapsed)
	c.Boottime += int64(elapsed)
	return c
}

// setClocks makes the children of a process live in a time namespace that goes
// on from the given clocks (time_namespaces(7)).
func setClocks(ctx context.Context, p *parasite.Process, then image.Clocks) error {
	if _, err := p.First().Syscall(ctx, unix.SYS_UNSHARE, unix.CLONE_NEWTIME); err != nil {
		return fmt.Errorf("creating a time namespace: %w", err)
	}
	offsets, err := kind.OffsetsFor(then)
	if err != nil {
		return err
	}
	if err := os.WriteFile(fmt.Sprintf("/proc/%d/timens_offsets", p.PID()), []byte(offsets), 0); err != nil {
		return fmt.Errorf("setting clocks to %q: %w", offsets, err)
	}
	return nil
}

// furnish gives an empty process its threads, and the kernel's own mappings
// their places; everything else that it was launched with goes away.
func (b *builder) furnish(ctx context.Context, p *process, state *image.ProcessState) error {
	if err := p.clearOut(ctx, state.Mappings); err != nil {
		return err
	}
	if err := b.placeKernelMappings(ctx, p, state.Mappings); err != nil {
		return err
	}
	return p.setThreads(ctx, state.Threads)
}

func (b *builder) shells() []*parasite.Process {
	shells := make([]*parasite.Process, len(b.processes))
	for i, p := range b.processes {
		shells[i] = p.Process
	}
	return shells
}

// close ends the tracers, which kills every process that is still attached. It may be repeated.
func (b *builder) close() error {
	var errs []error
	for _, p := range slices.Backward(b.processes) {
		errs = append(errs, p.Tracer().Close())
	}
	if b.tracer != nil {
		errs = append(errs, b.tracer.Close())
	}
	b.tracer, b.processes = nil, nil
	return errors.Join(append(errs, b.terminals.Close())...)
}
