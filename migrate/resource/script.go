package resource

import (
	"context"

	"github.com/pagurus-project/pagurus/parasite"
)

// A script is a sequence of remote calls of any length, of which each must
// succeed; it is run in as many batches as it takes.
type script struct {
	ctx   context.Context
	shell *parasite.Process
	batch *parasite.Batch
	after []func() error
	err   error
}

func (r *ProcessRestore) script() *script { return &script{ctx: r.Ctx, shell: r.Shell} }

// call adds one call without memory.
func (s *script) call(nr uintptr, args ...uintptr) {
	s.add(func(b *parasite.Batch) { b.Call(nr, args...) })
}

// add has f add one call, with at most scriptRoom bytes of memory.
func (s *script) add(f func(*parasite.Batch)) {
	if s.err != nil {
		return
	}
	if s.batch == nil || s.batch.Room() < scriptRoom {
		s.flush()
		s.batch = s.shell.First().Batch(s.ctx)
	}
	f(s.batch)
}

const scriptRoom = 8 << 10

// then has f look at what the calls so far have left in the batch's memory.
func (s *script) then(f func() error) { s.after = append(s.after, f) }

// fail ends it.
func (s *script) fail(err error) {
	if s.err == nil {
		s.err = err
	}
}

func (s *script) flush() {
	if s.batch != nil && s.err == nil {
		s.err = s.batch.RunAll(s.ctx)
	}
	for _, f := range s.after {
		if s.err == nil {
			s.err = f()
		}
	}
	s.batch, s.after = nil, nil
}

// run makes what is left and returns the first error.
func (s *script) run() error {
	s.flush()
	return s.err
}
