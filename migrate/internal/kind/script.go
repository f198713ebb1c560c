package kind

import (
	"context"

	"github.com/pagurus-project/pagurus/parasite"
)

// A Script is a sequence of remote calls of any length, of which each must
// succeed; it is run in as many batches as it takes.
type Script struct {
	ctx   context.Context
	shell *parasite.Process
	batch *parasite.Batch
	after []func() error
	Err   error
}

// NewScript starts a script for a skeleton.
func NewScript(ctx context.Context, shell *parasite.Process) *Script {
	return &Script{ctx: ctx, shell: shell}
}

func (r *ProcessRestore) Script() *Script { return NewScript(r.Ctx, r.Shell) }

// Call adds one call without memory.
func (s *Script) Call(nr uintptr, args ...uintptr) {
	s.Add(func(b *parasite.Batch) { b.Call(nr, args...) })
}

// Add has f add one call, with at most ScriptRoom bytes of memory.
func (s *Script) Add(f func(*parasite.Batch)) {
	if s.Err != nil {
		return
	}
	if s.batch == nil || s.batch.Room() < ScriptRoom {
		s.Flush()
		s.batch = s.shell.First().Batch(s.ctx)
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

func (s *Script) Flush() {
	if s.batch != nil && s.Err == nil {
		s.Err = s.batch.RunAll(s.ctx)
	}
	for _, f := range s.after {
		if s.Err == nil {
			s.Err = f()
		}
	}
	s.batch, s.after = nil, nil
}

// Run makes what is left and returns the first error.
func (s *Script) Run() error {
	s.Flush()
	return s.Err
}
