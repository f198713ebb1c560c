package mirror

import (
	"errors"
	"hash/maphash"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/writetrack"
	"github.com/pagurus-project/pagurus/pageserver"
)

// errMoved says that the model's path of a node is outdated. A later round catches up.
var errMoved = errors.New("another process renamed, removed or leased it during the freeze; stop that process and try again")

type inode struct{ device, number uint64 }

// A link is a directory entry. That of a root has no directory, and the path as its name.
type link struct {
	dir  *node
	name string
}

// A node is a file of the source, in the state that the destination has.
type node struct {
	id         pageserver.SpaceID
	kind       uint32 // S_IFMT
	inode      inode
	generation uint64
	links      []link
	children   map[string]*node
	open       *OpenFile

	// Of a directory in a layer:
	kept   map[string]bool // entries that are not copied, and that the destination keeps if it has them
	pruned bool            // the destination has deleted all other entries that are not in the model
	merged bool            // see overlay_linux.go

	size, used   uint64
	mtime, ctime int64  // as last seen; zero if too recent to reveal the next change
	meta         uint64 // hash; zero: to be sent
	hashes       hashes

	key       writetrack.Key
	explained int // the last round in which a tracker reported a write
	watch     int32
	tracked   bool // writes are reported
	synced    bool // at least once
}

// An observation is the present state of a file.
type observation struct {
	fsmeta.Info
	generation uint64 // distinguishes files that reuse an inode number
}

func observe(fd int) (observation, error) {
	info, err := fsmeta.Stat(fd, "")
	o := observation{info, uint64(info.BTime)}
	var fs unix.Statfs_t
	if err != nil || unix.Fstatfs(fd, &fs) != nil || fs.Type == unix.FUSE_SUPER_MAGIC { // whose handles are not stable
		return o, err
	}
	if fs.Type == unix.OVERLAYFS_SUPER_MAGIC { // a copy-up changes both
		o.generation = 0
	} else if handle, _, err := unix.NameToHandleAt(fd, "", unix.AT_EMPTY_PATH); err == nil {
		o.generation = maphash.Bytes(seed, handle.Bytes())
	}
	if info.Type() == unix.S_IFLNK {
		target, err := fsmeta.Readlink(fd, "")
		o.generation ^= maphash.String(seed, target)
		return o, err
	}
	return o, nil
}

func (n *node) is(o *observation) bool {
	return n != nil && n.inode == inode{o.Device, o.Inode} && n.generation == o.generation && n.kind == o.Type()
}

// path returns a path to the node, or "" if it has none in the model.
func (n *node) path() string {
	for _, l := range n.links {
		if l.dir == nil {
			return l.name
		}
		if dir := l.dir.path(); dir != "" {
			return join(dir, l.name)
		}
	}
	if n.open != nil {
		return n.open.Path
	}
	return ""
}

// root returns the topmost node above a directory.
func (n *node) root() *node {
	for len(n.links) > 0 && n.links[0].dir != nil {
		n = n.links[0].dir
	}
	return n
}

// contains reports whether dir is the node or lies below it.
func (n *node) contains(dir *node) bool {
	return dir == n || dir != nil && len(dir.links) > 0 && n.contains(dir.links[0].dir)
}

// use calls f with a descriptor of the node: readable for a regular file or a directory, else with O_PATH.
func (n *node) use(f func(fd int, info *fsmeta.Info) error) error {
	if n.open != nil {
		fd := int(n.open.File.Fd())
		info, err := fsmeta.Stat(fd, "")
		if err != nil {
			return err
		}
		return f(fd, &info)
	}
	fd, err := fsmeta.Open(unix.AT_FDCWD, n.path(), unix.O_PATH)
	if err != nil {
		return movedOr(err)
	}
	defer unix.Close(fd)
	seen, err := observe(fd)
	if err != nil {
		return movedOr(err)
	}
	if !n.is(&seen) {
		return errMoved
	}
	if n.kind == unix.S_IFREG || n.kind == unix.S_IFDIR {
		if fd, err = fsmeta.Reopen(fd); err != nil {
			return movedOr(err)
		}
		defer unix.Close(fd)
	}
	return f(fd, &seen.Info)
}

func movedOr(err error) error {
	if fsmeta.Vanished(err) || errors.Is(err, unix.EWOULDBLOCK) {
		return errMoved
	}
	return err
}

func (s *Sender) lookup(o *observation) *node {
	if n := s.inodes[inode{o.Device, o.Inode}]; n.is(o) {
		return n
	}
	return nil
}

// add makes a node, and tracks it before anything of it is read.
func (s *Sender) add(o *observation, path string) *node {
	n := &node{id: s.next, kind: o.Type(), inode: inode{o.Device, o.Inode}, generation: o.generation}
	s.next++
	s.nodes[n.id], s.inodes[n.inode] = n, n
	s.suspect(n, everything)
	switch n.kind {
	case unix.S_IFDIR:
		n.children = make(map[string]*node)
		s.markName(n, allNames)
	case unix.S_IFREG:
		s.files.Add(1)
		if n.key, n.tracked = s.config.Writes.Watch(o.Mount, o.Inode, path); n.key != (writetrack.Key{}) {
			s.keys[n.key] = append(s.keys[n.key], n)
		}
	}
	return n
}

func (s *Sender) attach(n *node, l link) {
	n.links, l.dir.children[l.name], l.dir.meta = append(n.links, l), n, 0
	delete(l.dir.kept, l.name)
	s.entries++
	s.suspect(l.dir, nil)
}

func (s *Sender) detach(n *node, l link) {
	s.emit(op{Kind: opUnlink, Node: n.id, Parent: l.dir.id, Name: l.name})
	n.links = slices.DeleteFunc(n.links, func(other link) bool { return other == l })
	delete(l.dir.children, l.name)
	s.entries--
	s.unmerge(n)
	s.orphans[n], l.dir.meta = s.round, 0
	s.suspect(l.dir, nil)
}

// collectOrphans frees the nodes that have no name and are not open. They are
// kept for one round, in case only the first half of a rename was seen.
func (s *Sender) collectOrphans(final bool) {
	for n, since := range s.orphans {
		if final || since < s.round {
			s.freeIfUnused(n)
		}
	}
}

func (s *Sender) freeIfUnused(n *node) {
	delete(s.orphans, n)
	if len(n.links) > 0 || n.open != nil {
		return
	}
	for name, child := range n.children {
		s.detach(child, link{n, name})
		s.freeIfUnused(child)
	}
	s.emit(op{Kind: opFree, Node: n.id})
	delete(s.nodes, n.id)
	if s.inodes[n.inode] == n {
		delete(s.inodes, n.inode)
	}
	if n.kind == unix.S_IFREG {
		s.files.Add(^uint64(0))
	}
	s.untrack(n)
}
