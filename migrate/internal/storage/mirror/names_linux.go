package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// syncNames brings the marked directory entries up to date. A directory that
// has moved is found again once its new parent is done, so it works in passes.
func (s *Sender) syncNames(ctx context.Context, final bool) error {
	const maxPasses = unix.PathMax / 2 // each pass descends at least one level
	for pass, progress := 0, true; progress && pass < maxPasses; pass++ {
		progress = false
		for _, dir := range sorted(s.names) {
			err := dir.use(func(fd int, _ *fsmeta.Info) error {
				some, err := s.syncDirectory(ctx, dir, fd)
				progress = progress || some
				return err
			})
			if err != nil && !errors.Is(err, errMoved) {
				return fmt.Errorf("carrying %s: %w", dir.path(), err)
			}
		}
	}
	for dir := range s.names {
		if path := dir.path(); final && path != "" {
			return fmt.Errorf("carrying %s: %w", path, errMoved)
		}
	}
	return nil
}

func (s *Sender) checkRoots() error {
	for i, path := range slices.Concat(s.config.Directories, s.config.Layers.Roots) {
		fd, err := fsmeta.Open(unix.AT_FDCWD, path, unix.O_PATH|unix.O_DIRECTORY)
		var seen observation
		if err == nil {
			seen, err = observe(fd)
			unix.Close(fd)
		}
		switch {
		case err != nil:
			return fmt.Errorf("opening the carried directory %s: %w", path, err)
		case i == len(s.roots):
			root := s.add(&seen, path)
			root.links, s.roots = []link{{name: path}}, append(s.roots, root)
			o := op{Kind: opRoot, Node: root.id, Name: path}
			if i >= len(s.config.Directories) {
				o.Kind, root.merged = opLayer, s.config.Layers.Upper[path] != ""
			}
			s.emit(o)
		case !s.roots[i].is(&seen):
			return fmt.Errorf("the carried directory %s was replaced during the migration; try again", path)
		}
	}
	return nil
}

// watch starts watching a directory, or has it polled.
func (s *Sender) watch(dir *node, fd int) {
	var fs unix.Statfs_t
	if unix.Fstatfs(fd, &fs) == nil && fhs.IsLocal(fs.Type) { // inotify does not see other hosts
		dir.watch = s.config.Names.Add(fd)
	}
	if dir.watch != 0 {
		s.watches[dir.watch] = dir
	}
	if dir.watch == 0 || dir.generation == 0 || dir.merged {
		s.polled[dir] = true
	}
}

// syncDirectory reports whether it completed any of the marked names.
func (s *Sender) syncDirectory(ctx context.Context, dir *node, fd int) (progress bool, err error) {
	marked := s.names[dir]
	names := slices.DeleteFunc(slices.Collect(maps.Keys(marked)), func(name string) bool { return name == allNames })
	inLayer := slices.Index(s.roots, dir.root()) >= len(s.config.Directories)
	if marked[allNames] {
		s.watch(dir, fd)
		s.suspect(dir, nil)
		listed, err := s.list(dir, fd)
		if err != nil {
			return false, movedOr(err)
		}
		names = slices.AppendSeq(append(names, listed...), maps.Keys(dir.children))
	}
	if len(dir.links) > 0 && dir.links[0].dir == nil {
		if only := s.config.Layers.Only[dir.path()]; only != nil {
			names = slices.DeleteFunc(names, func(name string) bool { return !slices.Contains(only, name) })
		}
	}
	delete(s.names, dir)
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch err := s.syncEntry(fd, link{dir, name}, marked[name] || dir.watch == 0, inLayer); {
		case errors.Is(err, errMoved):
			s.markName(dir, name)
		case err != nil:
			return false, fmt.Errorf("%s: %w", name, err)
		case s.entries > fsmeta.MaxEntries:
			return false, fsmeta.ErrTooMany
		default:
			progress = true
		}
		if err := s.flushIfFull(ctx); err != nil {
			return false, err
		}
	}
	if inLayer && !dir.pruned {
		s.emit(op{Kind: opPrune, Node: dir.id, Data: strings.Join(slices.Collect(maps.Keys(dir.kept)), "/")})
		dir.pruned, dir.meta = true, 0
		s.suspect(dir, nil)
	}
	return progress, nil
}

func (s *Sender) syncEntry(dir int, l link, reported, inLayer bool) error {
	n := l.dir.children[l.name]
	if n != nil && inLayer && !reported && n.unchanged(dir, l.name) {
		return nil
	}
	var seen observation
	fd, err := fsmeta.Open(dir, l.name, unix.O_PATH)
	if err == nil {
		defer unix.Close(fd)
		seen, err = observe(fd)
	}
	if err != nil && !fsmeta.Vanished(err) {
		return err
	}
	if n != nil && !n.is(&seen) {
		s.detach(n, l)
		s.noteStatus(n, &fsmeta.Info{MTime: n.mtime}, true) // it may live on under another name
		n = nil
	}
	switch {
	case err != nil:
		l.dir.pruned = l.dir.pruned && !l.dir.kept[l.name]
		delete(l.dir.kept, l.name)
		return nil
	case inLayer && n == nil && s.endsLayer(&seen, l):
		if l.dir.kept == nil {
			l.dir.kept = make(map[string]bool)
		}
		l.dir.kept[l.name] = true
		return nil
	case inLayer && seen.IsDevice():
		return errors.New("it is a device node; remove it")
	case seen.Type() == unix.S_IFSOCK, seen.IsDevice():
		return nil
	case seen.MountPoint:
		return errors.New("a file system was mounted there during the migration")
	case n == nil:
		if n, err = s.enter(fd, &seen, l); err != nil {
			return err
		}
	}
	if n.kind == unix.S_IFREG && !n.tracked { // a write through a hard link elsewhere raises no event here
		s.polled[l.dir] = true
	}
	s.noteStatus(n, &seen.Info, reported)
	return nil
}

// unchanged is a quick check of an entry, for the directories of an overlay, which are listed in every round.
func (n *node) unchanged(dir int, name string) bool {
	info, err := fsmeta.Stat(dir, name)
	return err == nil && n.inode == inode{info.Device, info.Inode} && n.ctime != 0 && info.CTime == n.ctime && !info.MountPoint
}

// endsLayer reports an entry that is not copied as part of its layer.
func (s *Sender) endsLayer(seen *observation, l link) bool {
	return seen.MountPoint || seen.Type() == unix.S_IFSOCK || seen.IsDir() && s.config.Layers.isRoot(join(l.dir.path(), l.name))
}

// enter gives a new or a known file a name in the model.
func (s *Sender) enter(fd int, seen *observation, l link) (n *node, err error) {
	o := op{Kind: opLink, Parent: l.dir.id, Name: l.name}
	switch n = s.lookup(seen); {
	case n == nil:
		if seen.Type() == unix.S_IFLNK {
			if o.Data, err = fsmeta.Readlink(fd, ""); err != nil {
				return nil, movedOr(err)
			}
		}
		n = s.add(seen, join(l.dir.path(), l.name))
		n.merged = seen.IsDir() && l.dir.merged && l.dir.kept[l.name]
		o.Kind, o.Value = opCreate, uint64(n.kind)
	case n.kind != unix.S_IFDIR:
		s.noteStatus(n, &seen.Info, true)
	case n.contains(l.dir), slices.Contains(s.roots, n):
		return nil, errMoved
	case len(n.links) > 0: // a directory has one name
		old := n.links[0]
		s.detach(n, old)
		s.markName(old.dir, old.name)
	}
	o.Node = n.id
	s.emit(o)
	s.attach(n, l)
	return n, nil
}
