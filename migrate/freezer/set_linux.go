package freezer

import (
	"context"
	"errors"
	"io/fs"
	"slices"
)

// A Set holds a tree whose roots are in different groups. Methods that it does not override concern the first group.
type Set struct {
	Group
	More []Group
}

// SetAt is the set of the groups with these directories.
func SetAt(first string, more ...string) Set {
	s := Set{Group: At(first)}
	for _, dir := range more {
		s.More = append(s.More, At(dir))
	}
	return s
}

// All returns the groups.
func (s Set) All() []Group { return append([]Group{s.Group}, s.More...) }

// Dirs returns their directories.
func (s Set) Dirs() (dirs []string) {
	for _, g := range s.All() {
		dirs = append(dirs, g.dir)
	}
	return dirs
}

// Each calls f for all groups. A supervisor may have removed the group of a further root that has exited.
func (s Set) Each(f func(Group) error) error {
	errs := []error{f(s.Group)}
	for _, g := range s.More {
		if err := f(g); !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Make makes all groups.
func (s Set) Make() error { return s.Each(Group.Make) }

// Thaw thaws all groups.
func (s Set) Thaw() error { return s.Each(Group.Thaw) }

// Kill kills the processes of all groups.
func (s Set) Kill() error { return s.Each(Group.Kill) }

// Freeze freezes all groups.
func (s Set) Freeze(ctx context.Context) error {
	return s.Each(func(g Group) error { return g.Freeze(ctx) })
}

// AwaitEmpty waits for all groups.
func (s Set) AwaitEmpty(ctx context.Context) error {
	return s.Each(func(g Group) error { return g.AwaitEmpty(ctx) })
}

// Frozen reports whether any group is.
func (s Set) Frozen() (some bool, err error) {
	err = s.Each(func(g Group) error {
		frozen, err := g.Frozen()
		some = some || frozen
		return err
	})
	return some, err
}

// AllFrozen reports whether the first group is frozen, and no other has a process that can run.
func (s Set) AllFrozen() (bool, error) {
	all, err := s.Group.Frozen()
	for _, g := range s.More {
		frozen, err1 := g.Frozen()
		pids, err2 := g.Processes()
		all, err = all && (frozen || len(pids) == 0), errors.Join(err, err1, err2)
	}
	return all, err
}

// Processes lists those of all groups.
func (s Set) Processes() (all []int, err error) {
	err = s.Each(func(g Group) error {
		pids, err := g.Processes()
		all = append(all, pids...)
		return err
	})
	return all, err
}

// Leaders lists those of all groups.
func (s Set) Leaders() (all []int, err error) {
	err = s.Each(func(g Group) error {
		pids, err := g.Leaders()
		all = append(all, pids...)
		return err
	})
	return all, err
}

// Was is [Group.Was] for any group.
func (s Set) Was(pid int) bool {
	return s.Group.Was(pid) || slices.ContainsFunc(s.More, func(g Group) bool { return g.Was(pid) })
}
