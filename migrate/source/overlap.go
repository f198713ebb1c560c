package source

import (
	"context"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// A proven tree stays frozen during the dump and has no I/O of its own in flight, so later steps can run beside the dump.

// scanAhead starts the last scan for dirty pages beside the dump, and returns a function that waits for it.
// The scan is discarded if ptrace takes hold of the tree meanwhile, because a stop or an injected call can write to memory.
func (f *freeze) scanAhead(ctx context.Context) (wait func()) {
	f.memory.DiscardAhead()
	if !f.tree.allProven() || f.dump.Verify || f.server != nil {
		return func() {}
	}
	var scanning sync.WaitGroup
	ctx, cancel := context.WithCancel(ctx)
	processes, seizures := slices.Clone(f.processes), f.tree.seizures
	scanning.Go(func() { f.memory.ScanAhead(ctx, processes) })
	return func() {
		if f.tree.seizures != seizures {
			cancel()
			defer f.memory.DiscardAhead()
		}
		scanning.Wait()
		cancel()
	}
}

// flushAhead starts to flush the tree's files on shared storage. The result waits for that, or flushes an unproven tree.
func (f *freeze) flushAhead(ctx context.Context) (finish func(context.Context) error) {
	pids := f.pids()
	if !f.tree.allProven() {
		return func(ctx context.Context) error { return file.FlushShared(ctx, pids) }
	}
	done := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(ctx, standTimeout)
		defer cancel()
		done <- file.FlushShared(ctx, pids)
	}()
	return func(context.Context) error { return <-done }
}
