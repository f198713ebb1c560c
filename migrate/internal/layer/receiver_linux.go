package layer

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/fsmeta"
)

// A Receiver is the destination's side.
type Receiver struct {
	roots []string
	dirs  []entry // their metadata is applied at the end of a round, after their content
}

// NewReceiver writes to the given directories only.
func NewReceiver(roots []string) *Receiver { return &Receiver{roots: roots} }

// Apply carries out a message of [Sender.Round] or [Outline].
func (r *Receiver) Apply(data []byte) error {
	m, err := decode(data)
	if err != nil {
		return err
	}
	for i := range m.Entries {
		e := &m.Entries[i]
		if e.Root < 0 || e.Root >= len(r.roots) || !filepath.IsLocal(e.Path) || path.Clean(e.Path) != e.Path || len(r.dirs) > fsmeta.MaxEntries {
			return fmt.Errorf("the source sent the invalid layer entry %q", e.Path)
		}
		if err := r.apply(e); err != nil {
			return fmt.Errorf("copying %s: %w", path.Join(r.roots[e.Root], e.Path), err)
		}
	}
	if !m.Last {
		return nil
	}
	defer func() { r.dirs = nil }()
	for _, e := range r.dirs {
		if err := r.use(e.Root, e.Path, unix.O_PATH|unix.O_DIRECTORY, e.Meta.Apply); err != nil {
			return fmt.Errorf("setting the metadata of %s: %w", path.Join(r.roots[e.Root], e.Path), err)
		}
	}
	return nil
}

// use calls f with a descriptor of a path in a layer.
func (r *Receiver) use(root int, name string, flags uint64, f func(fd int) error) error {
	top, err := fsmeta.Open(unix.AT_FDCWD, r.roots[root], unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(top)
	fd, err := unix.Openat2(top, name, &unix.OpenHow{
		Flags: flags | unix.O_NOFOLLOW | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_BENEATH | unix.RESOLVE_NO_XDEV,
	})
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return f(fd)
}

func (r *Receiver) apply(e *entry) error {
	if e.Path != "." && e.Offset == 0 {
		if err := r.use(e.Root, path.Dir(e.Path), unix.O_PATH|unix.O_DIRECTORY, func(dir int) error { return r.create(dir, e) }); err != nil {
			return err
		}
	}
	switch kind := e.Meta.Mode & unix.S_IFMT; {
	case kind == unix.S_IFDIR:
		r.dirs = append(r.dirs, entry{Root: e.Root, Path: e.Path, Meta: e.Meta})
		return r.use(e.Root, e.Path, unix.O_PATH|unix.O_DIRECTORY, func(dir int) error { return prune(dir, e.Names) })
	case kind != unix.S_IFREG:
		return r.use(e.Root, e.Path, unix.O_PATH, e.Meta.Apply)
	case e.Target != "":
		return nil
	}
	return r.use(e.Root, e.Path, unix.O_RDWR|unix.O_NONBLOCK, func(fd int) error { return write(fd, e) })
}

// create makes sure that a name exists with the entry's type. A regular file keeps its inode
// if possible, because the skeleton may have mapped it.
func (r *Receiver) create(dir int, e *entry) error {
	name, kind := path.Base(e.Path), e.Meta.Mode&unix.S_IFMT
	if old, err := fsmeta.Stat(dir, name); err == nil {
		if old.Type() == kind && e.Target == "" && (old.Links == 1 || old.IsDir()) {
			return nil
		}
		if err := remove(dir, name); err != nil {
			return err
		}
	}
	switch {
	case kind == unix.S_IFDIR:
		return unix.Mkdirat(dir, name, 0o700)
	case kind == unix.S_IFLNK:
		return unix.Symlinkat(e.Target, dir, name)
	case kind == unix.S_IFREG && e.Target != "":
		return r.use(e.Root, e.Target, unix.O_PATH, func(first int) error { return unix.Linkat(first, "", dir, name, unix.AT_EMPTY_PATH) })
	case kind == unix.S_IFREG, kind == unix.S_IFIFO:
		return unix.Mknodat(dir, name, kind|0o600, 0)
	}
	return fmt.Errorf("unsupported file type %#o", kind)
}

// write stores a piece. It does not truncate first, which would discard private copies of mapped pages.
func write(fd int, e *entry) error {
	info, err := fsmeta.Stat(fd, "")
	if err != nil || info.Type() != unix.S_IFREG {
		return errors.Join(err, fs.ErrInvalid)
	}
	hole := e.Offset >= int64(info.Size) && bytes.Count(e.Data, []byte{0}) == len(e.Data)
	for data, offset := e.Data, e.Offset; len(data) > 0 && !hole; {
		n, err := unix.Pwrite(fd, data, offset)
		if err != nil {
			return err
		}
		data, offset = data[n:], offset+int64(n)
	}
	if !e.End {
		return nil
	}
	if err := unix.Ftruncate(fd, e.Offset+int64(len(e.Data))); err != nil {
		return err
	}
	return e.Meta.Apply(fd)
}

// prune deletes the entries of a directory that the source does not have.
func prune(dir int, names []string) error {
	keep := make(map[string]bool, len(names))
	for _, name := range names {
		keep[name] = true
	}
	have, err := fsmeta.Names(dir)
	for _, name := range have {
		if !keep[name] {
			err = errors.Join(err, remove(dir, name))
		}
	}
	return err
}

// remove deletes an entry with its content. It leaves mount points, and the directories that lead to them.
func remove(dir int, name string) error {
	info, err := fsmeta.Stat(dir, name)
	if err != nil || info.MountPoint {
		return err
	}
	if !info.IsDir() {
		return os.NewSyscallError("unlink "+name, unix.Unlinkat(dir, name, 0))
	}
	child, err := fsmeta.Open(dir, name, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(child)
	if err := prune(child, nil); err != nil {
		return err
	}
	if err := unix.Unlinkat(dir, name, unix.AT_REMOVEDIR); !errors.Is(err, unix.ENOTEMPTY) {
		return os.NewSyscallError("rmdir "+name, err)
	}
	return nil
}
