package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// A Directory is the metadata of one. It is a stored format.
type Directory struct {
	Path     string `json:"path"`
	Mode     uint32 `json:"mode"`
	UID      uint32 `json:"uid"`
	GID      uint32 `json:"gid"`
	Modified int64  `json:"modified"`
}

func directoryAt(path string) (Directory, error) {
	var st unix.Stat_t
	err := unix.Stat(path, &st)
	if err == nil && !isDir(&st) {
		err = errors.New("it is not a directory")
	}
	if err != nil {
		return Directory{}, &os.PathError{Op: "stat", Path: path, Err: err}
	}
	return Directory{path, st.Mode & 0o7777, st.Uid, st.Gid, st.Mtim.Nano()}, nil
}

// directoriesTo describes a directory and its parents, outer ones first.
func directoriesTo(path string) (all []Directory, err error) {
	for ; path != "/"; path = filepath.Dir(path) {
		d, err := directoryAt(path)
		if err != nil {
			return nil, err
		}
		all = slices.Insert(all, 0, d)
	}
	return all, nil
}

func (d Directory) applyTo(path string) error {
	return inDirectory(path, func(at string) error {
		return errors.Join(os.Chown(at, int(d.UID), int(d.GID)), unix.Chmod(at, d.Mode), os.Chtimes(at, time.Time{}, time.Unix(0, d.Modified)))
	})
}

// inDirectory calls f with a path to a directory that its owner cannot redirect.
func inDirectory(dir string, f func(at string) error) error {
	fd, err := open(dir, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := f(fmt.Sprintf("/proc/self/fd/%d", fd)); err != nil {
		return fmt.Errorf("in %s: %w", dir, err)
	}
	return nil
}

// A Landing makes room on the destination for a guarded place. It is a stored format, which the caller journals before Prepare.
//
// For a place that is copied in place, the destination's entries move into a hidden directory until the decision.
// The place itself keeps its inode, because it may be a mount point or a shell's working directory.
type Landing struct {
	Migration string      `json:"migration"`
	Dir       Directory   `json:"dir"` // as it was, without links
	Only      []string    `json:"only,omitempty"`
	Created   []Directory `json:"created,omitempty"`
	InPlace   bool        `json:"in_place,omitempty"`
	Keep      bool        `json:"keep,omitempty"` // the old entries are set aside
}

// NewLanding fails if the destination's files cannot be replaced. It changes nothing.
func NewLanding(p *Place, migration string, setAside bool) (Landing, error) {
	l := Landing{Migration: migration, Dir: Directory{Path: "/"}, Only: p.Only, InPlace: p.Volume != "", Keep: setAside && p.Own}
	if n := len(p.Parents); n == 0 && p.Only == nil || n > 0 && p.Parents[n-1].Path != p.Path || slices.ContainsFunc(p.Only, func(name string) bool { return !isName(name) || name == ".." }) {
		return l, errors.New("the source sent an invalid storage plan")
	}
	for _, d := range p.Parents {
		var st unix.Stat_t
		d.Path = join(l.Dir.Path, filepath.Base(d.Path))
		switch err := unix.Lstat(d.Path, &st); {
		case errors.Is(err, fs.ErrNotExist):
			l.Dir, l.Created = d, append(l.Created, d)
		case isLink(&st) && st.Uid != 0:
			return l, fmt.Errorf("%s is a symbolic link that root does not own", d.Path)
		default:
			if l.Dir, err = directoryAt(Resolve(d.Path)); err != nil {
				return l, err
			}
		}
	}
	return l, l.checkUnused()
}

func (l *Landing) paths() []string { return (&Tree{Path: l.Dir.Path, Only: l.Only}).Paths() }

func (l *Landing) checkUnused() error {
	mounts, err := procfs.Mounts()
	for _, m := range mounts {
		if m.Mountpoint != l.Dir.Path && within(l.paths(), m.Mountpoint) {
			return fmt.Errorf("%s is a mount point", m.Mountpoint)
		}
	}
	for _, path := range l.paths() {
		if pid, err := userOf(path); err != nil || pid != 0 {
			return cmp.Or(err, fmt.Errorf("process %d uses %s", pid, path))
		}
	}
	return err
}

// CheckUnchanged fails if the destination's files in a guarded place are no longer those that the plan has seen.
func (p *Place) CheckUnchanged(ctx context.Context) error {
	if now := new(walker).summarize(ctx, &Tree{Path: p.Path, Only: p.Only, Exact: true}); now.Error != "" || now.Print != p.Theirs.Print {
		return errors.New(cmp.Or(now.Error, "it has changed during preflight"))
	}
	return nil
}

// The hidden directory has the first name while the place holds only old entries, and the second while it holds only new ones.
func (l *Landing) partial() string  { return l.complete() + ".partial" }
func (l *Landing) complete() string { return filepath.Base(fhs.AsideWithin("", l.Migration)) }

func (l *Landing) use(f func(root *os.Root) error) error {
	return inDirectory(l.Dir.Path, func(at string) error {
		root, err := os.OpenRoot(at)
		if err != nil {
			return err
		}
		defer root.Close()
		return f(root)
	})
}

// each calls f for the entries of the place, or of the hidden directory.
func (l *Landing) each(root *os.Root, dir string, f func(name string) error) error {
	entries, err := fs.ReadDir(root.FS(), dir)
	for _, e := range entries {
		if err == nil && !strings.HasPrefix(e.Name(), fhs.StagingPrefix) && (l.Only == nil || slices.Contains(l.Only, e.Name())) {
			err = f(e.Name())
		}
	}
	return err
}

// Prepare creates the place. If it is copied in place, it is empty apart from what the mounts of containers need.
func (l *Landing) Prepare(dirs, files []string, links map[string]string) error {
	for _, d := range l.Created {
		err := inDirectory(filepath.Dir(d.Path), func(at string) error { return os.Mkdir(join(at, filepath.Base(d.Path)), 0o700) })
		if err == nil {
			err = d.applyTo(d.Path)
		}
		if err != nil {
			return err
		}
	}
	if !l.InPlace {
		return nil
	}
	return l.use(func(root *os.Root) error {
		err := root.Mkdir(l.partial(), 0o700)
		if err == nil {
			err = l.each(root, ".", func(name string) error { return moveTree(root, name, join(l.partial(), name)) })
		}
		if err == nil {
			err = root.Rename(l.partial(), l.complete())
		}
		for _, dir := range slices.Concat(dirs, convert.Each(slices.AppendSeq(slices.Clip(files), maps.Keys(links)), filepath.Dir)) {
			if err == nil {
				err = root.MkdirAll(dir, 0o755)
			}
		}
		for name, target := range links {
			if err == nil {
				err = root.Symlink(target, name)
			}
		}
		for _, name := range files {
			var file *os.File
			if err == nil {
				if file, err = root.OpenFile(name, os.O_CREATE|os.O_EXCL, 0o600); err == nil {
					err = file.Close()
				}
			}
		}
		return err
	})
}

// moveTree renames an entry. A directory of an overlay's lower layer cannot be renamed, so its entries are.
func moveTree(root *os.Root, from, to string) error {
	err := root.Rename(from, to)
	info, statErr := root.Lstat(from)
	if !errors.Is(err, unix.EXDEV) && !errors.Is(err, fs.ErrExist) || statErr != nil || !info.IsDir() {
		return err
	}
	st, _ := info.Sys().(*syscall.Stat_t)
	entries, err := fs.ReadDir(root.FS(), from)
	err = errors.Join(err, root.MkdirAll(to, 0o700), root.Lchown(to, int(st.Uid), int(st.Gid)), root.Chmod(to, info.Mode()))
	for _, e := range entries {
		if err == nil {
			err = moveTree(root, join(from, e.Name()), join(to, e.Name()))
		}
	}
	if err != nil {
		return err
	}
	return root.Remove(from)
}

// Abort restores what the destination had. It may be repeated.
func (l *Landing) Abort() error {
	if l.InPlace {
		if err := unlessVanished(l.use(l.restore)); err != nil {
			return err
		}
	}
	for _, d := range slices.Backward(l.Created) {
		_ = unix.Rmdir(d.Path) // it was not created yet, or another program uses it by now
	}
	return nil
}

func (l *Landing) restore(root *os.Root) error {
	if _, err := root.Lstat(l.complete()); err == nil {
		if err := errors.Join(l.each(root, ".", root.RemoveAll), root.RemoveAll(fhs.StagingPrefix+"unlinked")); err != nil {
			return err
		}
		if err := root.Rename(l.complete(), l.partial()); err != nil {
			return err
		}
	} else if !vanished(err) {
		return err
	}
	if err := l.each(root, l.partial(), func(name string) error { return moveTree(root, join(l.partial(), name), name) }); err != nil {
		return err
	}
	if err := root.Remove(l.partial()); err != nil || l.Only != nil {
		return err
	}
	return l.Dir.applyTo(l.Dir.Path)
}

// Commit deletes the old entries, or sets them aside. It may be repeated.
func (l *Landing) Commit() error {
	switch {
	case !l.InPlace:
		return nil
	case !l.Keep:
		return unlessVanished(l.use(func(root *os.Root) error { return root.RemoveAll(l.complete()) }))
	case l.Only == nil:
		return errors.Join(unlessVanished(l.Dir.applyTo(fhs.AsideWithin(l.Dir.Path, l.Migration))), MoveAside(l.Dir.Path, l.Migration))
	}
	return unlessVanished(l.use(func(root *os.Root) error {
		err := l.each(root, l.complete(), func(name string) error { return root.Rename(join(l.complete(), name), fhs.Aside(name, l.Migration)) })
		return cmp.Or(err, root.Remove(l.complete()))
	}))
}

// Asides says where the old content of each path will be.
func (l *Landing) Asides() map[string]string {
	all := make(map[string]string)
	for _, path := range l.paths() {
		if l.InPlace && l.Keep && unix.Lstat(path, new(unix.Stat_t)) == nil {
			all[path] = AsideOf(path, l.Migration)
		}
	}
	return all
}

// AsideOf returns where the old content of a path is after MoveAside.
func AsideOf(path, migration string) string {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, path, 0, 0, &st) == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return fhs.AsideWithin(path, migration)
	}
	return fhs.Aside(path, migration)
}

// MoveAside takes old content out of a directory, where the workload would see it. It may be repeated.
func MoveAside(dir, migration string) error {
	from, to := fhs.AsideWithin(dir, migration), AsideOf(dir, migration)
	if from == to {
		return nil
	}
	return unlessVanished(inDirectory(filepath.Dir(dir), func(parent string) error {
		return os.Rename(join(parent, relative(filepath.Dir(dir), from)), join(parent, filepath.Base(to)))
	}))
}
