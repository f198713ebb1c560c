package resource

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/parasite"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// A TreeRestore is the rebuilding of a tree whose memory is in its place
// already. It holds what the shells are given until they have it; Close lets go
// of that and harms nothing in the shells.
type TreeRestore struct {
	Image   *image.Image
	Seen    *Seen  // what this host had at the paths of files when they were checked
	Stage   *Stage // what comes along; nil: nothing does
	Namer   Namer  // of what is to have no name
	Init    int    // the first process of the PID namespace that the shells have for themselves; 0: they have none
	arrival *Arrival
	all     []*ProcessRestore
	ended   []*ProcessRestore // their children that have, until they do
	objects []*os.File        // by their place in the image; not ours to close

	// Descriptors of this process, by their place in the image.
	files       map[image.Index]int
	connected   map[image.Index]bool // files of which some process has done what needs its complete table
	pipes       map[image.Index][2]int
	pipesUsed   map[pipeUse]bool // ends of which a description was given out
	terminals   map[image.Index]terminalEnds
	removed     map[fileID]int // directories, by what they were at the source
	controlling Terminals      // that are not in terminals yet
	sockets     map[image.Index]int
	lostPeers   map[image.Index]int // other ends that nobody holds, of sockets whose queue is not filled yet
	queues      map[*image.File]int // descriptions of POSIX message queues that nobody has asked for yet
	made        IPC

	restorer *tcprepair.Restorer
	early    *EarlyConnections
	premade  map[*image.File]int // sockets that nobody has asked for yet; nil: not made

	coreCookies map[uint64]int // the first thread that has each

	Rights   *rights.Limit // of the migration
	Entrance Entrance      // nil: nobody here relays anything
	// NoteQueue saves the name that a removed message queue is about to have while it is filled, and "" afterwards.
	NoteQueue     func(name string) error
	AllowDegraded bool
}

// NewTreeRestore starts with nothing rebuilt. The arrival is the image's, and knows more
// afterwards. The objects are open files of those of the image, in its order; of what is early, and of the terminals, it
// takes what it needs.
func NewTreeRestore(m *image.Image, a *Arrival, objects []*os.File, early *EarlyConnections, terminals Terminals) *TreeRestore {
	return &TreeRestore{
		Image: m, arrival: a, objects: objects, early: early, controlling: terminals,
		files: make(map[image.Index]int), connected: make(map[image.Index]bool), pipes: make(map[image.Index][2]int), pipesUsed: make(map[pipeUse]bool),
		terminals: make(map[image.Index]terminalEnds), removed: make(map[fileID]int),
		sockets: make(map[image.Index]int), lostPeers: make(map[image.Index]int), queues: make(map[*image.File]int),
		coreCookies: make(map[uint64]int),
	}
}

// Close closes all descriptors that were made here.
func (r *TreeRestore) Close() error {
	maps.DeleteFunc(r.files, func(i image.Index, _ int) bool { return isEarly(&r.Image.Files[i]) }) // the arrival has them
	var all []int
	for _, byPlace := range []map[image.Index]int{r.files, r.sockets, r.lostPeers} {
		all = slices.AppendSeq(all, maps.Values(byPlace))
		clear(byPlace)
	}
	all = slices.AppendSeq(all, maps.Values(r.removed))
	clear(r.removed)
	for _, byFile := range []map[*image.File]int{r.premade, r.queues} {
		all = slices.AppendSeq(all, maps.Values(byFile))
		clear(byFile)
	}
	for _, ends := range r.pipes {
		all = append(all, ends[0])
		if ends[1] != ends[0] { // of a named pipe there may be one alone
			all = append(all, ends[1])
		}
	}
	clear(r.pipes)
	for _, ends := range r.terminals {
		all = append(all, ends.master)
		if ends.slave >= 0 {
			all = append(all, ends.slave)
		}
	}
	clear(r.terminals)
	errs := make([]error, len(all))
	_ = inParallel(len(all), func(i int) error { // has nothing to tell
		errs[i] = unix.Close(all[i])
		return nil
	})
	return errors.Join(errs...)
}

// Processes rebuilds all processes in their shells, which are stopped and have all
// threads of the processes, with all signals blocked. When it returns, what is
// left is to detach (parasite.Process.Finish).
func (r *TreeRestore) Processes(ctx context.Context, shells []*parasite.Process) error {
	for i, shell := range shells {
		r.all = append(r.all, &ProcessRestore{TreeRestore: r, Ctx: ctx, Shell: shell, Process: &r.Image.Processes[i], waiting: make(map[int]bool)})
	}
	if err := shells[0].Tracer().Do(func() error { return r.makeCommon(ctx) }); err != nil {
		return err
	}
	// All have come through one stage before any begins the next.
	for kinds := processKinds; len(kinds) > 0; {
		n, each := 1, parasite.Each
		for n < len(kinds) && (len(shells) == 1 || kinds[n].restoresInTurn == kinds[0].restoresInTurn) {
			n++
		}
		if kinds[0].restoresInTurn {
			each = parasite.InTurn
		}
		if err := each(shells, func(i int) error { return r.all[i].run(kinds[:n]) }); err != nil {
			return err
		}
		kinds = kinds[n:]
	}
	if err := r.findPassedConnections(); err != nil {
		return err
	}
	return parasite.Each(shells, func(i int) error { return r.all[i].finish() })
}

// makeCommon makes what does not belong to one process, while all have all privileges.
func (r *TreeRestore) makeCommon(ctx context.Context) error {
	if err := r.makeEnded(ctx); err != nil {
		return fmt.Errorf("recreating zombie children: %w", err)
	}
	if err := errors.Join(r.joinGroups(ctx), r.countOn()); err != nil {
		return err
	}
	if err := r.openFiles(); err != nil {
		return fmt.Errorf("restoring descriptors: %w", err)
	}
	if r.Image.Life != nil && r.Entrance != nil {
		if err := r.Entrance.EnterLife(*r.Image.Life, r.Image.Processes[0].PID, r.Rights.Users()); err != nil {
			return err
		}
	}
	if err := r.makeSystemV(); err != nil {
		return fmt.Errorf("restoring %w", err)
	}
	if err := r.endChildren(); err != nil {
		return err
	}
	return r.setSegments()
}

// passed is how many nanoseconds have gone by for the process since its clocks
// were read at the source.
func (r *ProcessRestore) passed() (int64, error) {
	now, err := ClocksOf(r.Process.PID)
	if err != nil {
		return 0, err
	}
	return max(now.Monotonic-r.Image.Clocks.Monotonic, 0), nil
}

// finish does what has to come after all kinds, and gives the threads the
// registers that they go on with.
func (r *ProcessRestore) finish() error {
	if err := r.mustNotHaveGained(); err != nil {
		return err
	}
	if err := r.registerSequences(); err != nil {
		return err
	}
	if err := r.turnOnDispatch(); err != nil {
		return err
	}
	passed, err := r.passed()
	if err != nil {
		return err
	}
	if err := r.armTimers(passed); err != nil {
		return fmt.Errorf("setting the timers of process %d: %w", r.Process.PID, err)
	}
	if err := r.resumeWaits(passed); err != nil {
		return fmt.Errorf("resuming the interrupted system calls of process %d: %w", r.Process.PID, err)
	}
	if err := r.settleTraps(); err != nil {
		return err
	}
	if err := r.enterStrict(); err != nil {
		return fmt.Errorf("entering seccomp strict mode: %w", err)
	}
	if r.Process.JobStopped {
		if err := unix.Kill(r.Process.PID, unix.SIGSTOP); err != nil {
			return err
		}
	}
	return nil
}

// PutThreads gives all threads of a shell their vector state, registers and
// signal masks. Nothing can be called in it after that. It may be called for several at a time.
func (r *TreeRestore) PutThreads(index int) error {
	p := r.all[index]
	for i := range p.Process.Threads {
		t := &p.Process.Threads[i]
		if err := p.putThread(t, p.Shell.Thread(t.TID)); err != nil {
			return fmt.Errorf("thread %d: %w", t.TID, err)
		}
	}
	return nil
}

func (r *ProcessRestore) putThread(t *image.Thread, thread *parasite.Thread) error {
	if err := r.restoreXState(t, thread); err != nil {
		return err
	}
	regs, err := registersOf(t.Registers)
	if err != nil {
		return err
	}
	if t.Call != nil && t.Call.Restart == int(parasite.RestartRemainder) && !r.waiting[t.TID] {
		// What the kernel at the source remembered of the call is gone: it is made
		// once more from its beginning.
		regs.Rax = ^uint64(parasite.RestartNoHand) + 1
	}
	r.finishConnect(t, &regs)
	if err := thread.SetRegisters(regs); err != nil {
		return err
	}
	if t.Scheduling.Policy == unix.SCHED_DEADLINE {
		if err := setPolicy(t); err != nil {
			return fmt.Errorf("reserving CPU time (SCHED_DEADLINE): %w", err)
		}
	}
	return thread.SetSignalMask(t.SignalMask)
}
