package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/cgroup"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/parasite"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// A Shell is an empty, stopped process tree that a process moves into.
type Shell struct {
	host    *Host
	config  Config
	plan    Plan
	group   freezer.Group
	limits  cgroup.Limits // that it is to have
	rights  *rights.Limit // nil: it may have anything
	ids     *privateIDs   // nil: the tree's are this host's
	decided bool          // COMMIT has come, and the addresses with it
	gone    bool          // nothing is left of it, and it never ran unless the plan says otherwise

	// Until it is prepared.
	tracer    *parasite.Tracer // of the first process: others get their own
	processes []*process
	memory    *memory
	terminals resource.Terminals
	objects   []*os.File
	known     []image.Object // of objects
	checked   map[checkedFile]bool
	paths     resource.PathBudget // of that
	seen      *resource.Seen
	storage   storage
	stage     *resource.Stage      // what comes along
	finished  map[int]image.Object // files of that, as finishFiles has left them
	left      bool                 // some of it could not be removed

	early     resource.EarlyConnections // connections that may be what the state will say
	arrival   resource.Arrival          // what is done at Commit
	visible   resource.Visible          // of that, before
	held      *hold.Arrival             // nil: no address comes along, or another agent has made it
	filler    *acceptqueue.Filler       // nil: nothing waits in the source's listeners
	listening map[uint16]bool           // the ports of those
	queues    chan *image.AcceptQueues  // takes what does

	conn    net.Conn
	signals sync.WaitGroup // the goroutine that takes forwarded signals

	stateReceived time.Time
	preparedAt    time.Time
	ran           chan struct{} // closed by Commit
}

// A process is one process of the shell.
type process struct {
	*parasite.Process
	parent   *process     // nil: it stays behind
	shares   image.Shares // with that
	signal   unix.Signal  // that it gets at this one's end
	space    uint32
	session  int
	tty      int             // its controlling terminal at the source
	mappings []image.Mapping // what stands in it now, the kernel's own left out
}

func (s *Shell) save() error { return s.config.Save(s.plan) }

// make makes all processes with all threads of the inventory.
func (s *Shell) make(ctx context.Context) error {
	s.ran, s.queues = make(chan struct{}), make(chan *image.AcceptQueues)
	s.tracer = parasite.NewTracer()
	s.memory, s.terminals = newMemory(), make(resource.Terminals)
	if err := s.follow(ctx, s.config.Inventory.Layout(0).Processes); err != nil {
		return err
	}
	for _, p := range s.processes {
		p.space = 0 // the inventory's numbers are another look's: who has executed a program since may have the same
	}
	return nil
}

// follow gives the shell just these processes. Sessions are entered by birth: who leads one comes before who is in it.
func (s *Shell) follow(ctx context.Context, states []image.ProcessState) error {
	if err := s.endOthers(ctx, states); err != nil {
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
		p, err := s.followOne(ctx, there[state.PPID], state)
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
		return s.followTerminal(ctx, p, state)
	}
	for left := states; len(left) > 0; {
		var next []image.ProcessState
		for i := range left {
			switch state := &left[i]; {
			case !awaited(state.PID):
			case awaited(state.PPID) || state.SID != state.PID && awaited(state.SID):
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
	s.processes = make([]*process, len(states))
	for i := range states {
		s.processes[i] = there[states[i].PID]
	}
	return s.giveTracers(ctx)
}

// giveTracers gives each process its own. These are threads, with ids: so all of the tree's are taken before.
func (s *Shell) giveTracers(ctx context.Context) error {
	taken := make(map[*parasite.Tracer]bool)
	for _, p := range s.processes {
		if taken[p.Tracer()] {
			own := parasite.NewTracer()
			if err := own.Adopt(ctx, p.Process); err != nil {
				return errors.Join(err, own.Close())
			}
		}
		taken[p.Tracer()] = true
	}
	return nil
}

// followOne finds the shell of a process, or makes it.
func (s *Shell) followOne(ctx context.Context, parent *process, state *image.ProcessState) (*process, error) {
	p := processOf(s.processes, state.PID)
	known := p != nil && p.space == state.Space && state.Space != 0
	moved := p != nil && (p.parent != parent || p.shares != state.Shares || p.session != state.SID && state.SID != state.PID)
	switch {
	case known && moved:
		return nil, fmt.Errorf("process %d changed its parent or session during pre-copy", state.PID)
	case !known:
		if moved || p != nil && state.Forked {
			if err := s.endLeader(ctx, p); err != nil {
				return nil, err
			}
			p = nil
		}
		var err error
		if p, err = s.makeProcess(ctx, p, parent, state); err != nil {
			return nil, fmt.Errorf("creating skeleton process %d: %w", state.PID, err)
		}
	}
	return p, nil
}

// followTerminal gives a process the controlling terminal that it has, or takes it away.
func (s *Shell) followTerminal(ctx context.Context, p *process, state *image.ProcessState) (err error) {
	if p.tty == state.TTY {
		return nil
	}
	if p.tty != 0 {
		err = s.terminals.Leave(ctx, p.Process, p.tty)
	}
	if state.TTY != 0 && err == nil {
		err = s.terminals.Control(ctx, p.Process, state.TTY)
	}
	p.tty = state.TTY
	return err
}

// lead makes a process the leader of a session.
func (p *process) lead(ctx context.Context) error {
	if _, err := p.First().Syscall(ctx, unix.SYS_SETSID); err != nil {
		return fmt.Errorf("making process %d a session leader: %w", p.PID(), err)
	}
	p.session, p.tty = p.PID(), 0
	return nil
}

func processOf(all []*process, pid int) *process {
	if i := slices.IndexFunc(all, func(p *process) bool { return p.PID() == pid }); i >= 0 {
		return all[i]
	}
	return nil
}

// endOthers ends the shells of processes that have ended, children first: those whose parent is there are forgotten at once.
func (s *Shell) endOthers(ctx context.Context, states []image.ProcessState) error {
	for _, p := range slices.Backward(slices.Clone(s.processes)) {
		if slices.ContainsFunc(states, func(state image.ProcessState) bool { return state.PID == p.PID() }) {
			continue
		}
		if err := s.end(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

func (s *Shell) end(ctx context.Context, p *process) error {
	s.memory.removeProcess(pageserver.SpaceID(p.space))
	s.processes = slices.DeleteFunc(s.processes, func(other *process) bool { return other == p })
	err := p.Kill()
	if p.signal != unix.SIGCHLD && slices.Contains(s.processes, p.parent) {
		err = errors.Join(err, resource.ForgetChild(ctx, p.parent.Process, p.PID(), p.signal))
	}
	if t := p.Tracer(); t != s.tracer && !slices.ContainsFunc(s.processes, func(other *process) bool { return other.Tracer() == t }) {
		err = errors.Join(err, t.Close())
	}
	if err != nil {
		return fmt.Errorf("terminating skeleton process %d: %w", p.PID(), err)
	}
	return nil
}

// endLeader ends a process that is to be made again, and who is in a session that it leads: as long as somebody is, its id
// is taken. They begin anew with it.
func (s *Shell) endLeader(ctx context.Context, leader *process) error {
	if leader.session == leader.PID() && leader.tty != 0 { // or the terminal would hang up
		if err := s.terminals.Leave(ctx, leader.Process, leader.tty); err != nil {
			return err
		}
	}
	var ended []int
	for _, p := range slices.Backward(slices.Clone(s.processes)) {
		if p != leader && p.session != leader.PID() {
			continue
		}
		if err := s.end(ctx, p); err != nil {
			return err
		}
		ended = append(ended, p.PID())
	}
	s.awaitForgotten(ctx, ended)
	return nil
}

// makeProcess makes a process with the right id, and its threads. If it is there already, it has executed another
// program, or only kept the id.
func (s *Shell) makeProcess(ctx context.Context, p, parent *process, state *image.ProcessState) (_ *process, err error) {
	if p != nil {
		s.memory.removeProcess(pageserver.SpaceID(p.space))
	} else if p, err = s.cloneProcess(ctx, parent, state); err != nil {
		return nil, err
	}
	p.space = state.Space
	known := s.config.Inventory.Processes
	if at := slices.IndexFunc(known, func(k image.Process) bool { return k.PID == state.PID }); at >= 0 && len(state.Threads) > 1 {
		if err := resource.GrowTable(ctx, p.Process, &known[at]); err != nil {
			return nil, err
		}
	}
	switch {
	case state.Space == 0:
		return p, nil
	case state.Forked:
		if err := s.memory.copyProcess(pageserver.SpaceID(p.space), p, parent); err != nil {
			return nil, err
		}
		if err := p.moveScratchAway(ctx, state.Mappings); err != nil {
			return nil, err
		}
		if err := s.placeKernelMappings(ctx, p, state.Mappings); err != nil {
			return nil, err
		}
		return p, p.setThreads(ctx, state.Threads)
	}
	return p, s.furnish(ctx, p, state)
}

// cloneProcess makes a process as its parent's child, or as an orphan if that stays behind or is in another session.
func (s *Shell) cloneProcess(ctx context.Context, parent *process, state *image.ProcessState) (made *process, err error) {
	args := parasite.CloneArgs{Flags: uint64(state.Shares), TID: state.PID, ExitSignal: unix.Signal(state.ExitSignal)}
	s.awaitFree(ctx, state.PID) // who had the id may just have been ended
	switch {
	case parent == nil || parent.session != state.SID && state.SID != state.PID:
		made, err = s.cloneOrphan(ctx, parent, state)
	case state.Forked:
		made, err = parent.cloneWhole(ctx, args)
	default:
		made, err = parent.cloneEmpty(ctx, args)
	}
	if err != nil {
		return nil, pidTaken(err, state.PID, state.PID)
	}
	made.parent, made.shares, made.signal = parent, state.Shares, args.ExitSignal
	s.processes = append(s.processes, made)
	if !slices.Contains(s.plan.PIDs, state.PID) {
		s.plan.PIDs = append(s.plan.PIDs, state.PID)
		if err := s.save(); err != nil {
			return nil, err
		}
	}
	if len(s.processes) == 1 && s.ids == nil { // the others are born in the group
		return made, s.enter(state.PID)
	}
	return made, nil
}

// cloneOrphan has a process made by another one that ends then. Its parent adopts it (PR_SET_CHILD_SUBREAPER); if that is nil, the
// first process of the namespace does.
func (s *Shell) cloneOrphan(ctx context.Context, parent *process, state *image.ProcessState) (_ *process, err error) {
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
	first, err := s.makeFirst(ctx, parent, state)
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

// cloneWhole makes a child with the memory that has arrived for its parent: the kernel keeps it once, until one of them is written
// to, as after fork(2) at the source.
func (p *process) cloneWhole(ctx context.Context, args parasite.CloneArgs) (*process, error) {
	child, err := p.CloneProcess(ctx, args)
	return &process{Process: child, session: p.session, tty: p.tty, mappings: slices.Clone(p.mappings)}, err
}

// cloneEmpty makes a child without the memory that has arrived for its parent: to copy the page tables takes long.
func (p *process) cloneEmpty(ctx context.Context, args parasite.CloneArgs) (*process, error) {
	filled := make([]image.AddressRange, len(p.mappings))
	for i := range p.mappings {
		filled[i] = p.mappings[i].AddressRange
	}
	if err := p.each(ctx, filled, unix.SYS_MADVISE, unix.MADV_DONTFORK); err != nil {
		return nil, err
	}
	child, err := p.CloneProcess(ctx, args)
	return &process{Process: child, session: p.session, tty: p.tty}, errors.Join(err, p.each(ctx, filled, unix.SYS_MADVISE, unix.MADV_DOFORK))
}

// makeFirst makes the process whose child an orphan is at first. It is in the session that this one
// is to be in, unless it is to lead it. If who led that has ended, the first process here has its id.
func (s *Shell) makeFirst(ctx context.Context, parent *process, state *image.ProcessState) (*process, error) {
	if len(s.processes) == 0 {
		first, err := s.launch(ctx)
		if err == nil && s.ids != nil {
			if first, err = s.seclude(ctx, first); err != nil {
				err = fmt.Errorf("creating a PID namespace: %w", err)
			}
		}
		return &process{Process: first}, err
	}
	from, args := cmp.Or(parent, s.processes[0]), parasite.CloneArgs{TID: s.ids.spare(), ExitSignal: unix.SIGCHLD}
	if at := slices.IndexFunc(s.processes, func(p *process) bool { return p.session == state.SID }); at >= 0 {
		from = s.processes[at]
	} else if state.SID != state.PID {
		args.TID = state.SID
		s.awaitFree(ctx, state.SID)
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
func (s *Shell) launch(ctx context.Context) (*parasite.Process, error) {
	first, err := s.tracer.Launch(ctx)
	if err != nil {
		return nil, err
	}
	// Whoever ends while the shell is made is forgotten at once, and its parent hears nothing of it.
	if err = errors.Join(resource.IgnoreChildren(ctx, first), resource.LeaveKeyring(ctx, first)); err == nil {
		err = setClocks(ctx, first, s.clocks())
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
func (s *Shell) clocks() image.Clocks {
	const longestWay = 250 * time.Millisecond
	c := s.config.Inventory.Clocks
	known := time.Since(s.config.InventoryRead)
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
	offsets, err := resource.OffsetsFor(then)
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
func (s *Shell) furnish(ctx context.Context, p *process, state *image.ProcessState) error {
	if err := p.clearOut(ctx, state.Mappings); err != nil {
		return err
	}
	if err := s.placeKernelMappings(ctx, p, state.Mappings); err != nil {
		return err
	}
	return p.setThreads(ctx, state.Threads)
}

// clearOut unmaps what the process was launched with.
func (p *process) clearOut(ctx context.Context, wanted []image.Mapping) error {
	if err := p.moveScratchAway(ctx, wanted); err != nil {
		return err
	}
	p.mappings = nil
	vmas, err := procfs.Process{PID: p.PID()}.Maps()
	if err != nil {
		return err
	}
	scratch := uint64(p.Scratch().Code)
	var all []image.AddressRange
	for i := range vmas {
		v := &vmas[i]
		if v.Start >= scratch && v.End <= scratch+parasite.ScratchBytes || v.Name == "[vsyscall]" || resource.IsKernelMapping(v.Name) {
			continue
		}
		all = append(all, image.AddressRange{Start: v.Start, End: v.End})
	}
	return p.unmap(ctx, all)
}

// setThreads makes and ends threads until the process has just these.
func (p *process) setThreads(ctx context.Context, tids []int) error {
	for _, tid := range p.ThreadIDs() {
		if slices.Contains(tids, tid) {
			continue
		}
		if tid == p.PID() {
			return fmt.Errorf("removing the main thread of process %d: %w", tid, errors.ErrUnsupported)
		}
		if _, err := p.Thread(tid).Syscall(ctx, unix.SYS_EXIT, 0); !errors.Is(err, parasite.ErrGone) {
			return fmt.Errorf("terminating thread %d of the skeleton process: %w", tid, err)
		}
	}
	for _, tid := range tids {
		if p.Thread(tid) != nil {
			continue
		}
		if _, err := p.CloneThread(ctx, tid); err != nil {
			return pidTaken(err, tid, p.PID())
		}
	}
	return nil
}

// moveScratchAway makes sure that the memory through which the shell is driven
// is not where the program wants its own.
func (p *process) moveScratchAway(ctx context.Context, wanted []image.Mapping) error {
	scratch := image.AddressRange{Start: uint64(p.Scratch().Code), End: uint64(p.Scratch().Code) + parasite.ScratchBytes}
	free := true
	for i := range wanted {
		free = free && (wanted[i].End <= scratch.Start || wanted[i].Start >= scratch.End)
	}
	if free && len(p.mappings) > 0 {
		return nil // it was moved before, from where it was launched
	}
	have, err := resource.KernelMappings(p.PID())
	if err != nil {
		return err
	}
	addr, err := image.Hole(parasite.ScratchBytes, p.occupied(wanted, have))
	if err != nil {
		return err
	}
	return p.MoveScratch(ctx, uintptr(addr))
}

// occupied is all that stands in the process or is to stand there, in order.
func (p *process) occupied(wanted, kernels []image.Mapping) []image.AddressRange {
	scratch := uint64(p.Scratch().Code)
	all := []image.AddressRange{{Start: scratch, End: scratch + parasite.ScratchBytes}}
	for _, list := range [][]image.Mapping{wanted, kernels, p.mappings} {
		for i := range list {
			all = append(all, list[i].AddressRange)
		}
	}
	slices.SortFunc(all, func(a, b image.AddressRange) int { return cmp.Compare(a.Start, b.Start) })
	return all
}
