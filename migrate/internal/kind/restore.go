package kind

import (
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/parasite"
)

// A TreeRestore is the rebuilding of a tree whose mappings are in
// place. It holds what the shells are given until they have it; Close lets go
// of that and harms nothing in the shells.
type TreeRestore struct {
	Image     *image.Image
	Namespace Namespace
	Prestaged *Prestaged
	Seen      *Seen         // the files that preflight checked
	Rights    *rights.Limit // of the migration
	Entrance  Entrance      // nil if this host relays nothing
	Consent   migrate.Consent
	Provided  map[string]int       // as in Check; owned by the caller
	Threads   *kstate.ThreadReader // nil without BPF
	// NoteQueue journals the temporary name of a deleted message queue, and "" afterwards.
	NoteQueue func(name string) error
	// AwaitMemory, if set, is called after the tree kinds. Until then, pages may still be arriving.
	AwaitMemory func() error
	// Exchange is as in target.Managed.
	Exchange func(ctx context.Context, give map[string]int, want []string) ([]int, error)
	// Open returns the agent's descriptor for a file of any kind, creating it on first use.
	Open func(image.Index) (int, error)

	Processes []*ProcessRestore
	Zombies   []*ProcessRestore   // skeletons that will become zombies
	Objects   []*os.File          // by image index; owned by the caller
	Files     map[image.Index]int // the agent's descriptors

	// EndsSleeps says that the caller calls AwaitSleeps, so that a timeout which is nearly over may count as over.
	EndsSleeps bool
	sleepsEnd  time.Time // guarded by Serial

	// Serial guards the state of the tree in kinds that restore processes in parallel.
	Serial sync.Mutex

	shares bool
	states states
}

// NewTreeRestore starts with nothing rebuilt.
func NewTreeRestore(m *image.Image) *TreeRestore {
	return &TreeRestore{
		Image: m, Prestaged: &Prestaged{}, Files: make(map[image.Index]int, len(m.Files)), states: restoreScope.create(),
		shares: slices.ContainsFunc(m.Processes, func(p image.Process) bool { return p.Shares != 0 }),
	}
}

// Shares reports whether any process shares memory or a table with its parent.
func (r *TreeRestore) Shares() bool { return r.shares }

// SleepUntil notes that no thread may run before a time.
func (r *TreeRestore) SleepUntil(end time.Time) {
	r.Serial.Lock()
	defer r.Serial.Unlock()
	if end.After(r.sleepsEnd) {
		r.sleepsEnd = end
	}
}

// AwaitSleeps waits for that time, which is a few milliseconds away at most.
func (r *TreeRestore) AwaitSleeps() {
	for left := time.Until(r.sleepsEnd); left > 0; left = time.Until(r.sleepsEnd) {
		_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(left))), nil) // Go's timers are too coarse
	}
}

// Context returns the context of the running restore.
func (r *TreeRestore) Context() context.Context { return r.Processes[0].Ctx }

// Close closes all descriptors that the restore created in the agent.
func (r *TreeRestore) Close() error {
	maps.DeleteFunc(r.Files, func(i image.Index, _ int) bool { return r.Image.Files[i].Early != 0 }) // owned by Prestaged
	all := Drain(r.Files)
	for _, state := range r.states {
		if h, ok := state.(Releaser); ok {
			all = append(all, h.Release()...)
		}
	}
	return errors.Join(closeRuns(all), chutesOf(r.Prestaged).Close())
}

// closeRuns closes descriptors with one call for each run of consecutive numbers.
func closeRuns(fds []int) (err error) {
	slices.Sort(fds)
	for len(fds) > 0 {
		n := 1
		for n < len(fds) && fds[n] == fds[n-1]+1 {
			n++
		}
		err, fds = errors.Join(err, unix.CloseRange(uint(fds[0]), uint(fds[n-1]), 0)), fds[n:]
	}
	return err
}

// RestoreProcesses restores the kinds, in order, in all skeletons.
func (r *TreeRestore) RestoreProcesses(kinds []Process, shells []*parasite.Process) error {
	r.Prestaged.Open()
	kinds = slices.DeleteFunc(slices.Clone(kinds), func(k Process) bool {
		return k.Needed != nil && !r.Shares() && !slices.ContainsFunc(r.Processes, func(p *ProcessRestore) bool { return k.Needed(r.Image, p.Process) })
	})
	// All have come through one stage before any begins the next.
	for len(kinds) > 0 {
		n, each := 1, parasite.Each
		for n < len(kinds) && (len(shells) == 1 || kinds[n].RestoresInTurn == kinds[0].RestoresInTurn) {
			n++
		}
		if kinds[0].RestoresInTurn {
			each = parasite.InTurn
		}
		if err := each(shells, func(i int) error { return r.Processes[i].Run(kinds[:n]) }); err != nil {
			return err
		}
		kinds = kinds[n:]
	}
	return nil
}
