package lifecycle

import (
	"context"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/parasite"
)

// Stops call a function while one process of a tree, or all of it, is stopped.
type Stops struct {
	One func(index int, read func(*parasite.Process) error) error
	All func(read func() error) error
}

// CanSlice reports whether DumpInSlices suits the processes, as of the last Layout.
// Comparing descriptors across slices needs BPF, and rings need a stopped tree.
func CanSlice(d *kind.TreeDump, pids []int) bool {
	return d.Readers.Files != nil && !slices.ContainsFunc(pids, func(pid int) bool { return mm.HasRings(d, pid) })
}

// DumpInSlices is Dump for an inspection that stops one process at a time. The result is not of
// one instant, so an error or a blocker may only mean that the tree has changed.
func DumpInSlices(ctx context.Context, d *kind.TreeDump, pids []int, stop Stops) (*image.Image, error) {
	views := make([]procfs.Process, len(pids))
	for i, pid := range pids {
		views[i].PID = pid
	}
	if err := beginImage(ctx, d, views); err != nil {
		return nil, err
	}
	d.Sliced = true
	if !CanSlice(d, pids) {
		return nil, kind.ErrTryAgain
	}
	if err := d.ReadClocks(pids[0]); err != nil {
		return nil, err
	}
	for i := range pids {
		err := stop.One(i, func(target *parasite.Process) error {
			noteThreads(d, &d.Image.Processes[i], target)
			return d.ReadProcesses(ctx, processKinds, i, []*parasite.Process{target})
		})
		if err != nil {
			return nil, err
		}
	}
	// The tree's steps may duplicate other descriptors, and epoll could then report one that the program has closed.
	inert := []image.FileKind{image.FileRegular, image.FileDirectory, image.FileDevice, image.FileLog, image.FileObject}
	if slices.ContainsFunc(d.Image.Files, func(f image.File) bool { return !slices.Contains(inert, f.Kind) }) {
		return d.Image, stop.All(func() error { return dumpTree(d) })
	}
	return d.Image, dumpTree(d)
}
