package kind

import (
	"context"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// A Process is one kind of state that belongs to a process or its threads.
// Each of its parts may be nil.
type Process struct {
	Name string
	// PartOf is what it belongs to, if a process can have that in common with its parent. Then it is restored for the parent alone.
	PartOf image.Shares
	// Dump reads the state of a stopped process into its image, or reports why
	// it cannot be moved.
	Dump func(*ProcessDump) error
	// Refresh makes the kind one of a process's settings (see [Baseline]), and replaces Dump if these are proven. It updates
	// what changes as the process runs from [Held].Seen, and injects no call. A kind without it must do without injected calls then.
	Refresh func(*ProcessDump) error
	// Check says, at the destination's preflight, what would not work there.
	Check func(*Check, *image.Process)
	// Restore rebuilds it in a stopped shell. Unless it restores in turn, the calls of earlier
	// kinds may still be queued: it must flush them before it depends on them from outside.
	Restore func(*ProcessRestore) error
	// Both run for several processes at a time, and only read what is the tree's, unless these say otherwise.
	DumpsInTurn, RestoresInTurn bool
	// Needed reports whether Restore has work for a process. Skipping a kind that restores in turn
	// lets the kinds around it run as one parallel stage.
	Needed func(*image.Image, *image.Process) bool
}

// A File is one kind of thing that a descriptor may refer to.
type File struct {
	// Dump reads what is special about an open file description.
	Dump func(*ProcessDump, *OpenFile, *image.File) error
	// Check says, at the destination's preflight, what would not work there.
	Check func(*Check, *image.File)
	// Open makes the description in this process; the shell then takes it over.
	Open func(*TreeRestore, *image.File) (int, error)
	// Connect does what can be done only when the shell's table is complete;
	// fd is a number that the description has there.
	Connect func(r *ProcessRestore, f *image.File, fd int) error
}

// A Tree is a kind of state, or one step of it, that spans processes. Any part may be nil.
type Tree struct {
	// Dump completes the image after all processes have been read.
	Dump func(*TreeDump) error
	// Check reports in the destination's preflight what would not work there.
	Check func(*Check)
	// Restore runs before the process kinds, while the skeletons have all privileges.
	Restore func(*TreeRestore) error
}

// A Prestage builds state on the destination during pre-copy, so that the freeze handles only what has changed. Nothing that
// it builds may be visible to other processes, and the restore must reach any final image from it. Any step may be nil.
type Prestage struct {
	// Source is for state that the inventory lacks. Prepare then waits for [Prestaged].Received.
	Source *PrestageSource
	// Prepare runs once, in a restore of the inventory.
	Prepare func(context.Context, *TreeRestore) error
	// InSkeleton follows once for each process that shares no table, for several at a time.
	InSkeleton func(*ProcessRestore) error
	// Reconcile keeps what matches the final image and discards the rest. Without it, the kind's Restore compares.
	Reconcile func(*TreeRestore) error
}

// A PrestageSource is the source's side of a Prestage.
type PrestageSource struct {
	// Wanted reports, without stopping the processes, whether Dump is worth a stop.
	Wanted func(d *TreeDump, pids []int) bool
	// Dump adds the state of briefly stopped processes to the pre-stage message.
	Dump func(d *TreeDump, pids []int, into *image.Early) error
	// Confirm, which may be nil, puts whatever has changed into the final image in full.
	Confirm func(*TreeDump) error
}

// Prestaged holds what the destination has built ahead of the freeze. The zero value is empty.
type Prestaged struct {
	Received *image.Early // nil if nothing was pre-staged
	Verify   bool         // the restore reads back what it finds pre-staged
	// NoFastPath leaves out what only saves the freeze its round trips to the skeletons.
	NoFastPath bool
	// Protected lists, by PID, the mappings that have their own protection. The other private mappings of
	// those skeletons have the skeleton protection of the final image.
	Protected map[int][]image.Mapping
	// Skeletons are those that InSkeleton has run in, with their processes of the inventory.
	Skeletons map[*parasite.Process]*image.Process
	states    states
}

// Open creates the state of all kinds, which may then be reached from several goroutines.
func (p *Prestaged) Open() {
	if p.states == nil {
		p.states = prestageScope.create()
	}
}

// Close discards the state that was not committed.
func (p *Prestaged) Close() error { return p.states.close() }
