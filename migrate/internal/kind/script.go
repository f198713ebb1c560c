package kind

import (
	"context"
	"errors"
	"slices"

	"github.com/pagurus-project/pagurus/parasite"
)

// A Script is a sequence of remote calls of any length, of which each must
// succeed; it is run in as many batches as it takes.
type Script struct {
	ctx    context.Context
	shell  *parasite.Process
	batch  *parasite.Batch
	after  []func() error
	queued bool    // see ProcessRestore.Queue
	used   bool    // it has had a batch
	labels []label // of the batch
	about  string  // what the calls that are added now belong to; may be empty
	Err    error
}

// A label names the calls of a batch from an index on.
type label struct {
	from int
	name string
}

// NewScript starts a script for a skeleton.
func NewScript(ctx context.Context, shell *parasite.Process) *Script {
	return &Script{ctx: ctx, shell: shell}
}

func (r *ProcessRestore) Script() *Script { return NewScript(r.Ctx, r.Shell) }

// Queue returns the script that the skeleton's first thread runs before any other call in the process, or
// at [ProcessRestore.Flush]. Most kinds need no result, so they share one batch.
func (r *ProcessRestore) Queue() *Script {
	if r.queue == nil {
		r.queue = &Script{ctx: r.Ctx, shell: r.Shell, queued: true}
	}
	r.queue.about = r.restoring
	return r.queue
}

// Flush runs the queued calls.
func (r *ProcessRestore) Flush() error {
	if r.queue == nil {
		return nil
	}
	return r.queue.Run()
}

// Call adds one call without memory.
func (s *Script) Call(nr uintptr, args ...uintptr) {
	s.Add(func(b *parasite.Batch) { b.Call(nr, args...) })
}

// Add has f add one call, with at most ScriptRoom bytes of memory.
func (s *Script) Add(f func(*parasite.Batch)) { s.add(ScriptRoom, f) }

func (s *Script) add(room int, f func(*parasite.Batch)) {
	if s.batch != nil && s.batch.Room() < room {
		s.Flush()
	}
	if s.queued {
		s.shell.Defer(s.Run)
	}
	if s.Err != nil {
		return
	}
	if s.batch == nil {
		if s.batch = s.shell.First().Batch(s.ctx); s.queued && !s.used {
			const usualCalls, usualBytes = 96, 2 << 10
			s.batch.Grow(usualCalls, usualBytes)
		}
		s.used = true
	}
	if n := len(s.labels); n == 0 || s.labels[n-1].name != s.about {
		s.labels = append(s.labels, label{s.batch.Len(), s.about})
	}
	f(s.batch)
}

const ScriptRoom = 8 << 10

// then has f look at what the calls so far have left in the batch's memory.
func (s *Script) then(f func() error) { s.after = append(s.after, f) }

// Fail ends it.
func (s *Script) Fail(err error) {
	if s.Err == nil {
		s.Err = err
	}
}

// Flush makes the calls that have been added.
func (s *Script) Flush() {
	batch, after, labels := s.batch, s.after, s.labels
	s.batch, s.after, s.labels = nil, nil, nil
	if batch != nil && s.Err == nil {
		s.Err = batch.RunAll(s.ctx)
		if failed, ok := errors.AsType[*parasite.CallError](s.Err); ok {
			labels = slices.DeleteFunc(labels, func(l label) bool { return l.from > failed.Index })
			if name := labels[len(labels)-1].name; name != "" {
				s.Err = &queuedError{name, s.Err}
			}
		}
	}
	for _, f := range after {
		if s.Err == nil {
			s.Err = f()
		}
	}
}

// A queuedError is the failure of a call that an earlier kind has queued.
type queuedError struct {
	kind string
	error
}

func (e *queuedError) Unwrap() error { return e.error }

// Run makes what is left and returns the first error.
func (s *Script) Run() error {
	s.Flush()
	return s.Err
}
