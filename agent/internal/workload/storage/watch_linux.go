package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dirwatch"
	"github.com/pagurus-project/pagurus/internal/fhs"
)

// A Frontier is a directory in which the workload could create a place that the plan does not have.
type Frontier struct {
	Path      string
	Known     map[uint64]bool // its entries, by the hash of their names
	Owners    []uint32        // only their new entries count; nil: all do
	Immovable bool
}

func (f *Frontier) know(name string) {
	if f.Known == nil {
		f.Known = make(map[uint64]bool)
	}
	f.Known[mixString(0, name)] = true
}

// maxWatches leaves inotify watches to the engine and to the host's programs. Further directories are read again in each check.
const maxWatches = 50_000

// A Watch detects changes to the equal places of a plan. The cost of a check depends only on the directories
// that have had an event. A nil Watch watches nothing.
type Watch struct {
	*walker
	plan    *Plan
	open    func() (map[string]bool, error) // nil on the destination
	opened  func() (map[string]bool, error) // open, once for each check
	events  *dirwatch.Watcher
	watched map[int32][]*directory // those without a watch have the key 0
	exempt  map[*directory]bool    // those with a file that was left to the engine, which can be closed without an event
}

// A directory belongs to a place or is a frontier.
type directory struct {
	reading
	place    *Place
	frontier *Frontier
	inode    uint64
	print    uint64
}

// WatchSource fails if a place has changed since the plan was made. open is as in [Request]. The plan may be nil.
func (p *Plan) WatchSource(ctx context.Context, open func() (map[string]bool, error)) (*Watch, error) {
	if p == nil {
		return nil, nil
	}
	return p.watch(ctx, open, p.Frontiers)
}

// WatchDestination is WatchSource for the other host.
func (p *Plan) WatchDestination(ctx context.Context) (*Watch, error) { return p.watch(ctx, nil, nil) }

func (p *Plan) watch(ctx context.Context, open func() (map[string]bool, error), frontiers []Frontier) (w *Watch, err error) {
	places := slices.DeleteFunc(slices.Clone(p.Places), func(place *Place) bool { return !place.Watched || open == nil && place.Ours.Files == 0 })
	if len(places)+len(frontiers) == 0 {
		return nil, nil
	}
	w = &Watch{plan: p, open: open, opened: sync.OnceValues(open), events: dirwatch.New(), watched: make(map[int32][]*directory), exempt: make(map[*directory]bool)}
	w.walker, err = newWalker(p.Filter)
	for _, place := range places {
		if err == nil {
			err = w.addPlace(ctx, place)
		}
	}
	for i := range frontiers {
		if d := (&directory{reading: reading{Tree: new(Tree), root: frontiers[i].Path}, frontier: &frontiers[i]}); err == nil {
			err = w.checkFrontier(ctx, d, w.register(d))
		}
	}
	if err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

// register returns a reading that starts to watch a directory before its entries are read.
func (w *Watch) register(d *directory) reading {
	r := d.reading
	r.opened = func(fd int) {
		var id int32
		if fs := new(unix.Statfs_t); len(w.watched) < maxWatches && unix.Fstatfs(fd, fs) == nil && fhs.IsLocal(fs.Type) { // inotify does not see other hosts
			id = w.events.Add(fd)
		}
		d.inode, w.watched[id] = inodeOf(fd), append(w.watched[id], d)
	}
	return r
}

func inodeOf(fd int) uint64 {
	var st unix.Stat_t
	_ = unix.Fstat(fd, &st) // the read that follows fails too
	return st.Ino
}

func (w *Watch) addPlace(ctx context.Context, place *Place) error {
	top, err := place.reading()
	var total uint64
	for pending := []reading{top}; len(pending) > 0 && err == nil; {
		d := &directory{reading: pending[len(pending)-1], place: place}
		pending = pending[:len(pending)-1]
		d.print, err = w.print(ctx, d, w.register(d), func(name string) { pending = append(pending, d.child(name)) })
		total += d.print
	}
	if err == nil && (w.open != nil && total != place.Ours.Print || w.open == nil && total != place.Theirs.Print) {
		return w.changed(place, place.String())
	}
	return err
}

func (w *Watch) print(ctx context.Context, d *directory, r reading, subdirectory func(name string)) (uint64, error) {
	s, err := w.summarizeDirectory(ctx, r, func(name string, st *unix.Stat_t) (bool, error) {
		if isDir(st) {
			subdirectory(name)
		}
		exempt, err := w.isEngines(d, name, st)
		return !exempt, err
	})
	return s.Print, err
}

// isEngines reports a file that the workload has written since the plan, and still has open.
func (w *Watch) isEngines(d *directory, name string, st *unix.Stat_t) (bool, error) {
	if w.open == nil || !isRegular(st) || st.Ctim.Nano() < w.plan.Began {
		return false, nil
	}
	open, err := w.opened()
	if !open[d.path(name)] {
		return false, err
	}
	w.exempt[d] = true
	return true, err
}

func (w *Watch) checkFrontier(ctx context.Context, d *directory, r reading) error {
	f := d.frontier
	r.wanted = func(name string) bool { return !f.Known[mixString(0, name)] }
	return w.read(ctx, r, func(name string, st *unix.Stat_t) error {
		if exempt, err := w.isEngines(d, name, st); exempt || err != nil || isLink(st) || f.Owners != nil && !slices.Contains(f.Owners, st.Uid) {
			return err
		}
		place := &Place{Tree: fileTree(r.path(name)), differing: []string{r.path(name)}, Theirs: Summary{Files: 1}}
		if !isDir(st) && !f.Immovable {
			place.Tree = Tree{Path: f.Path, Flat: true}
		}
		return w.changed(place, r.path(name))
	})
}

func (w *Watch) changed(place *Place, what string) error {
	if w.open == nil {
		return fmt.Errorf("the destination's copy of %s has changed during the migration; stop what writes to it there, and try again", what)
	}
	return fmt.Errorf("%s changed during the migration, and would stay behind; %s", what, w.plan.remedy(place))
}

// Check fails if a place has changed. On the source, the workload must be frozen.
func (w *Watch) Check(ctx context.Context) error {
	if w == nil {
		return nil
	}
	w.opened = sync.OnceValues(w.open)
	for d := range w.touched() {
		if d.frontier != nil {
			if err := w.checkFrontier(ctx, d, d.reading); err != nil {
				return err
			}
			continue
		}
		r, inode := d.reading, uint64(0)
		r.opened = func(fd int) { inode = inodeOf(fd) }
		if now, err := w.print(ctx, d, r, func(string) {}); err != nil || now != d.print || inode != d.inode {
			return cmp.Or(err, w.changed(d.place, d.place.String()))
		}
	}
	return w.checkOpen()
}

// touched returns the directories that may have changed.
func (w *Watch) touched() map[*directory]bool {
	all := maps.Clone(w.exempt)
	events, overflow := w.events.Take()
	ids := slices.Values([]int32{0})
	if overflow {
		ids = maps.Keys(w.watched)
	}
	for id := range ids {
		for _, d := range w.watched[id] {
			all[d] = true
		}
	}
	for e := range events {
		for _, d := range w.watched[e.Watch] {
			if e.Name == "" || (d.Exact || !w.filter.omitsName(e.Name)) && !slices.Contains(d.Skip, join(d.dir, e.Name)) {
				all[d] = true
			}
		}
	}
	return all
}

// checkOpen fails if a file that was left to the engine has been closed.
func (w *Watch) checkOpen() error {
	if w.open == nil || len(w.plan.Open) == 0 {
		return nil
	}
	open, err := w.opened()
	for _, path := range w.plan.Open {
		if _, still := open[path]; err == nil && !still && !vanished(unix.Lstat(path, new(unix.Stat_t))) {
			at := slices.IndexFunc(w.plan.Places, func(place *Place) bool { return place.Watched && place.Contains(path) })
			place := *w.plan.Places[max(at, 0)]
			place.differing = []string{path}
			return fmt.Errorf("%s was closed during the migration, and would stay behind; %s", path, w.plan.remedy(&place))
		}
	}
	return err
}

// Close takes several milliseconds.
func (w *Watch) Close() error {
	if w == nil {
		return nil
	}
	return w.events.Close()
}
