package storage

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
)

// A Tree selects files below a directory. Each host follows the symbolic links in Path, and none below it.
type Tree struct {
	Path  string
	Only  []string // the names of the entries that count, sorted; nil: all
	Flat  bool     // only the regular files directly in it count
	Skip  []string // relative paths that do not count
	Exact bool     // the Filter does not apply
}

// fileTree selects a single file.
func fileTree(path string) Tree {
	return Tree{Path: filepath.Dir(path), Only: []string{filepath.Base(path)}, Exact: true}
}

// Paths returns the directory, or the selected entries.
func (t *Tree) Paths() (all []string) {
	for _, name := range t.Only {
		all = append(all, join(t.Path, name))
	}
	if all == nil {
		return []string{t.Path}
	}
	return all
}

// Contains reports a path in the tree, whatever Skip says.
func (t *Tree) Contains(path string) bool {
	if t.Flat {
		return filepath.Dir(path) == t.Path
	}
	return within(t.Paths(), path)
}

// Relative returns a path in the tree without the tree's own.
func (t *Tree) Relative(path string) string { return relative(t.Path, path) }

// skip leaves a path out, if it lies in the tree.
func (t *Tree) skip(path string) {
	if path != t.Path && t.Contains(path) && !slices.Contains(t.Skip, relative(t.Path, path)) {
		t.Skip = append(slices.Clip(t.Skip), relative(t.Path, path))
	}
}

// below reports whether a path is dir or lies in it. Every absolute path lies in "/".
func below(dir, path string) bool {
	rest, ok := strings.CutPrefix(path, dir)
	return ok && (rest == "" || rest[0] == '/' || dir == "/")
}

func within(dirs []string, path string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return below(dir, path) })
}

func relative(dir, path string) string { return strings.TrimPrefix(path[len(dir):], "/") }

// join is filepath.Join for clean parts.
func join(dir, name string) string {
	if dir == "" || dir == "/" || name == "" {
		return dir + name
	}
	return dir + "/" + name
}

// vanished reports the errors of a path that was removed or replaced.
func vanished(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP)
}

func unlessVanished(err error) error {
	if vanished(err) {
		return nil
	}
	return err
}

// open follows no symbolic link, because the workload's user may own the directories.
func open(path string, flags int) (int, error) {
	how := unix.OpenHow{Flags: uint64(flags | unix.O_CLOEXEC | unix.O_NONBLOCK | unix.O_NOATIME), Resolve: unix.RESOLVE_NO_SYMLINKS}
	fd, err := unix.Openat2(unix.AT_FDCWD, path, &how)
	if errors.Is(err, unix.EPERM) {
		how.Flags &^= unix.O_NOATIME
		fd, err = unix.Openat2(unix.AT_FDCWD, path, &how)
	}
	if err != nil {
		return -1, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return fd, nil
}

func isDir(st *unix.Stat_t) bool     { return st.Mode&unix.S_IFMT == unix.S_IFDIR }
func isRegular(st *unix.Stat_t) bool { return st.Mode&unix.S_IFMT == unix.S_IFREG }
func isLink(st *unix.Stat_t) bool    { return st.Mode&unix.S_IFMT == unix.S_IFLNK }

// A walker reads trees. Several goroutines may use it.
type walker struct {
	filter   *matcher
	searched atomic.Uint64
}

// A reading says how to read one directory of a tree.
type reading struct {
	*Tree
	root    string // Tree.Path without links
	dir     string // relative to it
	sorted  bool
	wanted  func(name string) bool // may be nil, as may the next two
	opened  func(fd int)
	omitted func(name string, st *unix.Stat_t) // by the Filter
}

func (t *Tree) reading() (reading, error) {
	root, err := filepath.EvalSymlinks(t.Path)
	if vanished(err) {
		return reading{Tree: t, root: t.Path}, nil
	}
	return reading{Tree: t, root: root}, err
}

func (r reading) child(name string) reading {
	r.dir = join(r.dir, name)
	return r
}

func (r *reading) path(name string) string { return join(join(r.root, r.dir), name) }

// read visits the directories, regular files and symbolic links in a directory. A missing directory is empty.
func (w *walker) read(ctx context.Context, r reading, visit func(name string, st *unix.Stat_t) error) error {
	path := r.path("")
	fd, err := open(path, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return unlessVanished(err)
	}
	defer unix.Close(fd)
	if r.opened != nil {
		r.opened(fd)
	}
	var omits func(string, *unix.Stat_t) bool
	if !r.Exact {
		omits = w.filter.in(path)
	}
	var st unix.Stat_t
	return r.names(fd, func(names []string) error {
		w.searched.Add(uint64(len(names)))
		for _, name := range names {
			if strings.HasPrefix(name, fhs.StagingPrefix) || r.wanted != nil && !r.wanted(name) || r.Skip != nil && slices.Contains(r.Skip, join(r.dir, name)) {
				continue
			}
			switch err := unix.Fstatat(fd, name, &st, unix.AT_SYMLINK_NOFOLLOW|unix.AT_NO_AUTOMOUNT); {
			case vanished(err):
			case err != nil:
				return &os.PathError{Op: "stat", Path: r.path(name), Err: err}
			case !isRegular(&st) && (r.Flat || !isLink(&st) && !isDir(&st)):
			case omits != nil && omits(name, &st):
				if r.omitted != nil {
					r.omitted(name, &st)
				}
			default:
				if err := visit(name, &st); err != nil {
					return err
				}
			}
		}
		return context.Cause(ctx)
	})
}

var direntBuffers = sync.Pool{New: func() any { return new([32 << 10]byte) }}

// names passes the names in an open directory to take, in batches.
func (r *reading) names(fd int, take func([]string) error) error {
	if r.dir == "" && r.Only != nil {
		return take(r.Only)
	}
	buf := direntBuffers.Get().(*[32 << 10]byte)
	defer direntBuffers.Put(buf)
	for names := []string(nil); ; {
		n, err := unix.Getdents(fd, buf[:])
		if unlessVanished(err) != nil {
			return &os.PathError{Op: "getdents", Path: r.path(""), Err: err}
		} else if n <= 0 {
			slices.Sort(names)
			return take(names)
		}
		if _, _, names = unix.ParseDirent(buf[:n], -1, names); !r.sorted {
			if err := take(names); err != nil {
				return err
			}
			names = names[:0]
		}
	}
}

// A crew spreads a recursion over a few processors.
type crew struct{ errgroup.Group }

func newCrew() *crew {
	c := new(crew)
	c.SetLimit(min(runtime.GOMAXPROCS(0), 8))
	return c
}

// do runs f in the background, or itself if the crew is busy.
func (c *crew) do(f func() error) error {
	if c.TryGo(f) {
		return nil
	}
	return f()
}
