package task

import (
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// The settings that skeletons get during pre-copy.
var (
	StagedActions    = kind.Prestage{InSkeleton: prestageActions}
	StagedScheduling = kind.Prestage{InSkeleton: prestageScheduling}
	StagedBarriers   = kind.Prestage{InSkeleton: registerBarriers}
	StagedThreads    = kind.Prestage{InSkeleton: finishThreads}
)

// threadKinds restore nothing but [kind.ProcessRestore.Unfinished] threads. They have the order of a full restore.
var threadKinds = []kind.Process{ThreadRegistrations, Personality, Login, Credentials, Label, {Name: "threads", Restore: parkThreads}}

// finishThreads gives the threads in r.Finished their credentials and registrations, and parks them.
func finishThreads(r *kind.ProcessRestore) error {
	if len(r.Finished) == 0 {
		return nil
	}
	p := *r.Process
	p.Threads = slices.DeleteFunc(slices.Clone(p.Threads), func(t image.Thread) bool { return r.Finished[t.TID] == nil })
	for i := range p.Threads {
		p.Threads[i].Filters = nil // the main thread installs them in the freeze
	}
	return (&kind.ProcessRestore{TreeRestore: r.TreeRestore, Ctx: r.Ctx, Shell: r.Shell, Process: &p}).Run(threadKinds)
}

// threadScheduling is what restoreScheduling sets.
type threadScheduling struct {
	Scheduling image.Scheduling
	IOPriority int
	TimerSlack uint64
	Pinned     bool
}

func schedulingOf(t *image.Thread) threadScheduling {
	return threadScheduling{t.Scheduling, t.IOPriority, t.TimerSlack, len(t.Affinity) > 0}
}

// processScheduling is what restoreProcessScheduling sets.
type processScheduling struct {
	oomScoreAdj    int
	coredumpFilter uint64
}

func processSchedulingOf(p *image.Process) processScheduling {
	return processScheduling{p.OOMScoreAdj, p.CoredumpFilter}
}

// stagedScheduling maps skeleton threads to their threadScheduling, and skeletons to their processScheduling.
// One that is created again has another key.
var stagedScheduling = kind.PerPrestage(kind.Zero[sync.Map])

// prestageScheduling sets only what a later restore overwrites completely, because new threads and processes
// inherit it. It does not slow the main thread down, which builds the skeleton.
func prestageScheduling(r *kind.ProcessRestore) error {
	p, shell, from := r.Prestaged, r.Shell, r.Process
	// A higher score would make the skeleton a victim of the OOM killer during pre-copy.
	if from.OOMScoreAdj <= 0 && restoreProcessScheduling(shell, from) == nil {
		stagedScheduling(p).Store(shell, processSchedulingOf(from))
	}
	for i := range from.Threads {
		t := &from.Threads[i]
		thread, s := shell.Thread(t.TID), schedulingOf(t)
		if thread == nil || t.TID == shell.PID() && s.Scheduling.Nice != 0 || s.Pinned || s.Scheduling != (image.Scheduling{Nice: s.Scheduling.Nice}) {
			continue
		}
		if restoreScheduling(t) == nil { // the restore reports a failure
			stagedScheduling(p).Store(thread, s)
		}
	}
	return nil
}

// hasScheduling reports whether a skeleton thread was pre-staged with the settings of the final image.
func hasScheduling(r *kind.ProcessRestore, t *image.Thread) (bool, error) {
	want := schedulingOf(t)
	if staged, _ := stagedScheduling(r.Prestaged).Load(r.Shell.Thread(t.TID)); staged != want {
		return false, nil
	}
	if !r.Prestaged.Verify {
		return true, nil
	}
	now := image.Thread{TID: t.TID}
	if err := dumpScheduling(&now, &hostScheduling{own: ownSchedule()}); err != nil {
		return false, err
	}
	if err := dumpTimerSlack(&now); err != nil {
		return false, err
	}
	if err := kind.SameFields(new(schedulingOf(&now)), &want); err != nil {
		return false, fmt.Errorf("thread %d: %w", t.TID, err)
	}
	return true, nil
}

// registerBarriers makes a process's membarrier(2) registrations. With several threads each first one waits for an RCU grace
// period, and a repeated one returns at once. They cannot be undone, but they only permit further commands.
func registerBarriers(r *kind.ProcessRestore) error {
	p := r.Process
	if staged := r.Prestaged.Skeletons[r.Shell]; staged != nil && staged.Membarrier == p.Membarrier {
		return nil
	}
	b := r.Batch()
	for bit := range 32 {
		if command := uint64(1) << bit; p.Membarrier&command&registerAll != 0 {
			b.Call(unix.SYS_MEMBARRIER, uintptr(command), 0, 0)
		}
	}
	// One that this kernel does not offer was not of use at the source's either.
	return b.Run(r.Ctx)
}
