package mirror

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// Both hosts have the lower layers of an overlay, so the model omits the entries that exist only there.
// A directory that can have such entries is merged, and lists them as kept. The upper directory only
// supplies names: content and metadata are read through the mount, which resolves whiteouts, opaque
// directories and metadata-only copies (Documentation/filesystems/overlayfs.rst).

// list returns the names of a directory that have to be compared with the model.
func (s *Sender) list(dir *node, fd int) ([]string, error) {
	if !dir.merged {
		return fsmeta.Names(fd)
	}
	names, err := s.listUpper(dir)
	if errors.Is(err, errRedirected) {
		s.unmerge(dir)
		return fsmeta.Names(fd)
	}
	if err != nil || dir.kept != nil {
		return names, err
	}
	visible, err := fsmeta.Names(fd)
	if err != nil {
		return nil, err
	}
	dir.kept = setOf(visible)
	created, err := s.list(dir, fd) // meanwhile
	return append(names, created...), err
}

// errRedirected marks a lower directory that was renamed. The destination does not have its content at the new path.
var errRedirected = errors.New("the directory was renamed in the overlay")

func (s *Sender) listUpper(dir *node) ([]string, error) {
	root := dir.root().path()
	fd, err := s.openUpper(root, dir.path(), unix.O_DIRECTORY)
	if fsmeta.Vanished(err) { // it has not been copied up, or has just been replaced or removed
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	if err := checkRedirect(fd); err != nil {
		return nil, err
	}
	return fsmeta.Names(fd)
}

// openUpper opens the counterpart of a path in the upper directory of a root.
func (s *Sender) openUpper(root, path string, flags int) (int, error) {
	top, err := unix.Open(s.config.Layers.Upper[root], unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("opening the overlay's upper directory: %v", err) //nolint:errorlint // it must not count as a vanished entry
	}
	defer unix.Close(top)
	return fsmeta.Open(top, filepath.Join(".", path[len(root):]), unix.O_PATH|flags)
}

func checkRedirect(upper int) error {
	switch _, err := unix.Getxattr(fsmeta.Path(upper), "trusted.overlay.redirect", nil); {
	case err == nil:
		return errRedirected
	case errors.Is(err, unix.ENODATA), errors.Is(err, unix.EOPNOTSUPP):
		return nil
	default:
		return fmt.Errorf("reading the overlay's attributes: %w", err)
	}
}

// unmerge has all of a directory copied, because it has left the path at which the destination has its lower entries.
func (s *Sender) unmerge(dir *node) {
	if !dir.merged {
		return
	}
	dir.merged, dir.kept, dir.pruned = false, nil, false
	s.markName(dir, allNames)
	for _, child := range dir.children {
		s.unmerge(child)
	}
}

// InLayer reports a path in a layer whose file the Sender copies, or may. The process must open that copy,
// whatever the destination has at the path now. Calls may run concurrently between rounds.
func (s *Sender) InLayer(path string) bool {
	root := s.config.Layers.rootOf(path)
	if root == "" || s.config.Layers.Upper[root] == "" {
		return root != ""
	}
	if n, missing := s.nearest(root, path); n != nil && (missing == "" || !n.merged) {
		return true
	}
	at := root
	for _, name := range components(root, path) {
		at = join(at, name)
		fd, err := s.openUpper(root, at, 0)
		if err != nil {
			return !fsmeta.Vanished(err)
		}
		err = checkRedirect(fd)
		if unix.Close(fd); err != nil {
			break
		}
	}
	return true
}

// nearest follows a path in a layer as far as the model has it, and returns the first name that it lacks.
func (s *Sender) nearest(root, path string) (n *node, missing string) {
	at := slices.IndexFunc(s.roots, func(n *node) bool { return n.path() == root })
	if at < 0 {
		return nil, ""
	}
	n = s.roots[at]
	for _, name := range components(root, path) {
		if n.children[name] == nil {
			return n, name
		}
		n = n.children[name]
	}
	return n, ""
}

// markOpen marks the next step towards each open file that exists only in a lower layer, and reports whether
// there was one. Such a file is carried if the destination could not confirm that its own is the same.
func (s *Sender) markOpen(open []OpenFile, tried map[link]bool) (some bool) {
	for i := range open {
		root := s.config.Layers.rootOf(open[i].Path)
		if s.config.Layers.Upper[root] == "" {
			continue
		}
		if dir, name := s.nearest(root, open[i].Path); dir.kept[name] && !tried[link{dir, name}] {
			s.markName(dir, name)
			tried[link{dir, name}], some = true, true
		}
	}
	return some
}
