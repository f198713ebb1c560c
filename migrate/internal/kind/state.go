package kind

import (
	"errors"
	"io"
	"maps"
	"slices"
)

// A scope lists the constructors of all state with one lifetime. It changes only
// during package initialization.
type scope []func() any

var migrationScope, imageScope, prestageScope, restoreScope scope

// states holds one value for each constructor of a scope.
type states []any

func (s scope) create() states {
	all := make(states, len(s))
	for i, create := range s {
		all[i] = create()
	}
	return all
}

// register adds a constructor to a scope and returns the accessor of its value.
func register[C, T any](s *scope, in func(C) *states, create func() *T) func(C) *T {
	index := len(*s)
	*s = append(*s, func() any { return create() })
	return func(c C) *T {
		all := in(c)
		if *all == nil {
			*all = s.create()
		}
		return (*all)[index].(*T)
	}
}

// DumpContext is a [TreeDump] or a [ProcessDump].
type DumpContext interface {
	migrationStates() *states
	imageStates() *states
}

// RestoreContext is a [TreeRestore] or a [ProcessRestore].
type RestoreContext interface{ restoreStates() *states }

func (d *TreeDump) migrationStates() *states { return &d.perMigration }

func (d *TreeDump) imageStates() *states { return &d.perImage }

func (r *TreeRestore) restoreStates() *states { return &r.states }

// PerMigration declares source state that lasts for a whole migration, and returns
// its accessor. If the state is an [io.Closer], [TreeDump.Close] closes it.
func PerMigration[T any](create func() *T) func(DumpContext) *T {
	return register(&migrationScope, DumpContext.migrationStates, create)
}

// PerImage declares source state that [TreeDump.BeginImage] resets.
func PerImage[T any](create func() *T) func(DumpContext) *T {
	return register(&imageScope, DumpContext.imageStates, create)
}

// PerPrestage declares destination state that lasts from pre-copy until the commit or
// abort. If the state is an [io.Closer], [Prestaged.Close] closes it.
func PerPrestage[T any](create func() *T) func(*Prestaged) *T {
	return register(&prestageScope, func(p *Prestaged) *states { return &p.states }, create)
}

// PerRestore declares destination state that lasts for one restore. It may be a [Releaser].
func PerRestore[T any](create func() *T) func(RestoreContext) *T {
	return register(&restoreScope, RestoreContext.restoreStates, create)
}

// Zero constructs state whose zero value is ready for use.
func Zero[T any]() *T { return new(T) }

// A Releaser is restore state that owns descriptors.
type Releaser interface {
	// Release gives up the descriptors, which [TreeRestore.Close] closes in parallel.
	Release() []int
}

// Drain empties a map and returns its values.
func Drain[K comparable, V any](m map[K]V) []V {
	defer clear(m)
	return slices.Collect(maps.Values(m))
}

func (all states) close() error {
	var errs []error
	for _, state := range all {
		if c, ok := state.(io.Closer); ok {
			errs = append(errs, c.Close())
		}
	}
	return errors.Join(errs...)
}
