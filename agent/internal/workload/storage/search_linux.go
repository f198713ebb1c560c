package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
)

// A search divides the reach of a unit into places. It descends from the root until a directory has one class as a whole.
type search struct {
	*planner
	unit      Unit
	rules     rules
	mounts    map[string]string   // the host's, with their types
	shared    map[string]bool     // the probed paths
	waypoints map[string][]string // for each directory, the entries that lead to a rule, mount or probed path
	crew      *crew
}

// A position is what a path inherits from its directory.
type position struct {
	rule
	writable bool // by the mounts
	shared   bool
	hidden   bool   // the unit's users cannot enter a directory above it
	foreign  bool   // it is in another workload's data, or configuration
	answered bool   // it is in a common directory that stays, so only what belongs to the unit matters
	obstacle string // why a directory above it is not carried
}

func (at position) searched() bool { return at.writable && !at.shared && !at.stays() && !at.hidden }

// maxPlaces bounds the memory and the messages of a plan.
const maxPlaces = 20_000

// maxLooseFiles is how many files are carried one by one from a directory of which a part stays.
const maxLooseFiles = 100

func (s *search) run(ctx context.Context) error {
	for _, paths := range []iter.Seq[string]{maps.Keys(s.rules), maps.Keys(s.mounts), maps.Keys(s.shared), maps.Keys(s.unit.Sandbox)} {
		for path := range paths {
			for ; path != "/" && !slices.Contains(s.waypoints[filepath.Dir(path)], filepath.Base(path)); path = filepath.Dir(path) {
				s.waypoints[filepath.Dir(path)] = append(s.waypoints[filepath.Dir(path)], filepath.Base(path))
			}
		}
	}
	if r := s.rules["/"]; r.kind == usersOnly && s.unit.Privileged {
		s.add(&Place{name: "what only root can write", Class: migrate.DataStays, Reason: r.reason})
	}
	s.crew = newCrew()
	err := cmp.Or(s.visitWaypoint(ctx, "/", position{}), s.crew.Wait())
	if err == nil && len(s.Places) > maxPlaces {
		return fmt.Errorf("it can write to more than %d separate places; carry or leave their parent directories", maxPlaces)
	}
	return err
}

func (s *search) canWrite(r rule, path string, st *unix.Stat_t) bool {
	return s.unit.Privileged && r.kind != usersOnly || s.unit.permits(path, st, unix.W_OK)
}

// enter applies what is known of a waypoint.
func (s *search) enter(path string, at position) position {
	if writable, ok := s.unit.Sandbox[path]; ok {
		at.writable = writable
	}
	if shared, probed := s.shared[path]; probed || s.mounts[path] != "" {
		at.shared = shared
	}
	if r, ok := s.rules[path]; r.kind == declaredLeft && isCommon(path) && len(s.unit.Dedicated) > 0 {
		at.answered = true
	} else if ok && (r.carries() || at.kind != declaredLeft) {
		at.rule, at.hidden = r, at.hidden && !r.carries()
	}
	if slices.Contains(s.unit.Named, path) && at.kind != declaredLeft && !at.carries() {
		at.rule, at.hidden, at.foreign = rule{}, false, at.foreign || at.kind == hostsOwn && at.reason != reasonSystem
	}
	at.foreign = at.foreign || path == configuration
	at.writable = at.writable && !pseudoFS.MatchString(s.mounts[path])
	return at
}

// visitWaypoint touches a path only if it is within reach, because it may be the mount of a server that does not answer.
func (s *search) visitWaypoint(ctx context.Context, path string, outer position) error {
	at := s.enter(path, outer)
	if at.answered && s.isRemote(path) && !at.carries() {
		at.kind = declaredLeft
	}
	leavesSearch := at.writable && (outer.searched() || path == "/") && !s.isRemote(path)
	if at.answered && !outer.answered {
		s.add(&Place{name: path, Class: migrate.DataStays, Reason: s.rules[path].reason})
	}
	if at.shared && (!outer.shared || at.carries() && !outer.carries()) {
		s.add(&Place{name: path, Class: migrate.DataShared, Reason: reasonShared})
	}
	if at.shared || !at.searched() && at.kind != mustCarry && !leavesSearch {
		return s.visitWaypoints(ctx, path, at)
	}
	var st unix.Stat_t
	switch err := unix.Lstat(path, &st); {
	case vanished(err), errors.Is(err, unix.EACCES) && s.isRemote(path):
		return nil
	case err != nil:
		s.fail(path, &os.PathError{Op: "stat", Path: path, Err: err})
		return nil
	case s.isRemote(path) && !at.stays() && !at.carries() && !s.canWrite(at.rule, path, &st):
		at.rule = rule{hostsOwn, "not local"}
		s.add(&Place{name: path, Class: migrate.DataStays, Reason: at.reason})
	case at.stays() && (at.kind == declaredLeft || s.canWrite(outer.rule, path, &st)):
		s.add(&Place{name: path, Class: migrate.DataStays, Reason: at.reason})
	}
	return s.visit(ctx, path, &st, at)
}

func (s *search) visitWaypoints(ctx context.Context, dir string, at position) error {
	for _, name := range s.waypoints[dir] {
		if err := s.visitWaypoint(ctx, join(dir, name), at); err != nil {
			return err
		}
	}
	return nil
}

// visit classifies a directory or a waypoint.
func (s *search) visit(ctx context.Context, path string, st *unix.Stat_t, at position) error {
	if !at.searched() && at.kind != mustCarry {
		return s.visitWaypoints(ctx, path, at)
	}
	u, named, writes := &s.unit, slices.Contains(s.unit.Named, path), s.canWrite(at.rule, path, st)
	claim := at.rule
	if !at.carries() && !at.foreign && isDir(st) && !isCommon(path) && (slices.Contains(u.Exclusive, st.Uid) || named && slices.Contains(u.Dedicated, st.Uid)) {
		claim = rule{belongs, "owned by the service's system user"}
	}
	if (claim.kind == mustCarry || claim.kind == belongs && writes) && (isDir(st) || isRegular(st)) {
		if at.obstacle = s.carry(path, st, claim); at.obstacle == "" {
			return nil
		} else if s.request.Neighbours[path] != "" || isImmovable(path) {
			at.rule, at.foreign = rule{}, true
		}
	}
	switch other := u.OthersUsers[st.Uid]; {
	case !isDir(st):
		if writes && isRegular(st) && !s.filter.in(filepath.Dir(path))(filepath.Base(path), st) {
			s.compare(fileTree(path), at)
		}
	case other != "" && writes && !within(u.Named, path) && !isCommon(path) && !u.permits(path, st, unix.W_OK):
		at.rule = rule{hostsOwn, "data of " + other}
		s.add(&Place{name: path, Class: migrate.DataStays, Reason: at.reason})
		return s.visitWaypoints(ctx, path, at)
	case writes && !isCommon(path) && !s.isPublic(at, st) && !s.isDivided(path):
		place := s.compare(Tree{Path: path}, at)
		if place.needed = named || slices.Contains(u.UIDs, st.Uid); at.obstacle == "" {
			place.likelyOwner = s.likelyOwner(path, st)
		}
	case writes || u.permits(path, st, unix.X_OK):
		return s.split(ctx, path, st, at)
	default:
		at.hidden = true
		return s.visitWaypoints(ctx, path, at)
	}
	return nil
}

// isPublic reports a sticky directory in which the unit can change only its own entries.
func (s *search) isPublic(at position, st *unix.Stat_t) bool {
	return st.Mode&unix.S_ISVTX != 0 && !slices.Contains(s.unit.UIDs, st.Uid) && (!s.unit.Privileged || at.kind == usersOnly)
}

// isDivided reports a directory with a part that has another class.
func (s *search) isDivided(dir string) bool {
	return slices.ContainsFunc(s.waypoints[dir], func(name string) bool {
		path := join(dir, name)
		_, ruled := s.rules[path]
		_, mounted := s.unit.Sandbox[path]
		var st unix.Stat_t
		if mounted || s.mounts[path] != "" || s.shared[path] || s.isDivided(path) {
			return true
		}
		return unix.Lstat(path, &st) == nil && (ruled || isDir(&st) && slices.Contains(s.unit.Dedicated, st.Uid))
	})
}

// split makes a place of each subdirectory, and one of the files beside them.
func (s *search) split(ctx context.Context, dir string, self *unix.Stat_t, at position) error {
	writes := s.canWrite(at.rule, dir, self)
	whole := writes && !s.isPublic(at, self)
	loose, frontier := Tree{Path: dir}, Frontier{Path: dir, Immovable: isImmovable(dir) || !whole || s.hasMounts(dir)}
	changes := func(name string, st *unix.Stat_t) bool {
		return !at.answered && (whole || s.unit.permits(join(dir, name), st, unix.W_OK))
	}
	omitted := func(name string, st *unix.Stat_t) {
		if isLog(name) && st.Size > 0 && changes(name, st) {
			s.warnOfLog(join(dir, name))
		}
	}
	err := s.read(ctx, reading{Tree: &Tree{Skip: s.waypoints[dir]}, root: dir, omitted: omitted}, func(name string, st *unix.Stat_t) error {
		if writes {
			frontier.know(name)
		}
		if isDir(st) {
			st := *st
			return s.crew.do(func() error { return s.visit(ctx, join(dir, name), &st, at) })
		}
		if isLink(st) {
			s.noteLink(dir, name)
		} else if changes(name, st) {
			loose.Only = append(loose.Only, name)
		}
		return nil
	})
	if err != nil {
		s.fail(dir, err)
	}
	if slices.Sort(loose.Only); at.kind == belongs && !s.Released && len(loose.Only) <= maxLooseFiles {
		for _, name := range loose.Only {
			s.add(&Place{Tree: fileTree(join(dir, name)), Class: migrate.DataCarried, Reason: at.reason, Guarded: true})
		}
	} else if loose.Only != nil {
		if !frontier.Immovable {
			loose = Tree{Path: dir, Flat: true, Skip: s.waypoints[dir]}
		}
		s.compare(loose, at)
	}
	if writes && !at.answered && !below(configuration, dir) {
		s.addFrontier(frontier, at, whole)
	}
	return s.visitWaypoints(ctx, dir, at)
}

func (s *search) addFrontier(f Frontier, at position, whole bool) {
	for _, name := range s.waypoints[f.Path] {
		if path := join(f.Path, name); !s.enter(path, at).searched() || unix.Lstat(path, new(unix.Stat_t)) == nil {
			f.know(name)
		}
	}
	for _, path := range s.unit.Ignored {
		f.know(filepath.Base(path))
	}
	if !whole {
		f.Owners = s.unit.UIDs
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Frontiers = append(s.Frontiers, f)
}

// compare adds a place that must be equal on both hosts.
func (s *search) compare(t Tree, at position) *Place {
	for _, path := range s.unit.Ignored {
		t.skip(path)
	}
	place := &Place{Tree: t, Class: migrate.DataUndecided, obstacle: at.obstacle, advisory: below(configuration, t.Path)}
	if at.answered {
		return place
	} else if !t.Flat && t.Only == nil {
		place.obstacle = cmp.Or(s.neighbourIn(t.Path), at.obstacle)
	}
	return s.add(place)
}

// fail adds a directory that could not be searched.
func (s *search) fail(dir string, err error) {
	s.add(&Place{Tree: Tree{Path: dir}, Class: migrate.DataUndecided, Ours: Summary{Error: err.Error()}, immovable: true})
}
