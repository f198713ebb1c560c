package mirror

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// A location is a path below an open directory. Other users may be able to write
// to a layer, so no operation on it follows a symbolic link or crosses a mount point.
type location struct {
	top  int
	path string
}

func (l location) child(name string) location { return location{l.top, l.path + "/" + name} }
func (l location) parent() location           { return location{l.top, filepath.Dir(l.path)} }

func (l location) open(flags int) (int, error) {
	return unix.Openat2(l.top, l.path, &unix.OpenHow{
		Flags: uint64(flags | unix.O_NOFOLLOW | unix.O_CLOEXEC), Resolve: unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_BENEATH | unix.RESOLVE_NO_XDEV,
	})
}

// use calls f with a descriptor of the file.
func (l location) use(flags int, f func(fd int) error) error {
	if flags&unix.O_PATH == 0 {
		flags |= unix.O_NONBLOCK // in case it is a FIFO by now
	}
	fd, err := l.open(flags)
	if err != nil {
		return err
	}
	return errors.Join(f(fd), unix.Close(fd))
}

// at calls f with the parent directory and the name.
func (l location) at(f func(dir int, name string) error) error {
	return l.parent().use(unix.O_PATH|unix.O_DIRECTORY, func(dir int) error { return f(dir, filepath.Base(l.path)) })
}

func (l location) stat() (info fsmeta.Info, err error) {
	err = l.at(func(dir int, name string) (err error) {
		info, err = fsmeta.Stat(dir, name)
		return err
	})
	return info, err
}

// create makes a file that only root can use. target is that of a symbolic link.
func (l location) create(kind uint32, target string) error {
	return l.at(func(dir int, name string) error {
		switch kind {
		case unix.S_IFDIR:
			return unix.Mkdirat(dir, name, 0o700)
		case unix.S_IFLNK:
			return unix.Symlinkat(target, dir, name)
		case unix.S_IFIFO:
			return unix.Mkfifoat(dir, name, 0o600)
		case unix.S_IFREG:
			fd, err := unix.Openat(dir, name, unix.O_CREAT|unix.O_EXCL|unix.O_RDONLY|unix.O_CLOEXEC, 0o600)
			if err != nil {
				return err
			}
			return unix.Close(fd)
		}
		return errInvalid
	})
}

func (l location) unlink(flags int) error {
	return l.at(func(dir int, name string) error { return unix.Unlinkat(dir, name, flags) })
}

func (l location) rename(to location) error { return l.transfer(to, unix.Renameat) }

func (l location) link(to location) error {
	return l.transfer(to, func(fromDir int, from string, toDir int, to string) error {
		return unix.Linkat(fromDir, from, toDir, to, 0)
	})
}

func (l location) transfer(to location, call func(int, string, int, string) error) error {
	return l.at(func(fromDir int, from string) error {
		return to.at(func(toDir int, to string) error { return call(fromDir, from, toDir, to) })
	})
}

// quietly makes a change to a directory without altering its modification time.
func (l location) quietly(change func() error) error {
	return l.use(unix.O_PATH|unix.O_DIRECTORY, func(fd int) error { return fsmeta.KeepMTime(fd, change) })
}

// remove deletes a file with its content, if there is one. It leaves mount points,
// staging directories, and the directories that lead to them.
func (l location) remove() error {
	switch info, err := l.stat(); {
	case errors.Is(err, unix.ENOENT):
		return nil
	case err != nil || info.MountPoint:
		return err
	case !info.IsDir():
		return os.NewSyscallError("unlink "+l.path, l.unlink(0))
	}
	if err := l.prune(func(string) bool { return false }); err != nil {
		return err
	}
	if err := l.unlink(unix.AT_REMOVEDIR); !errors.Is(err, unix.ENOTEMPTY) {
		return os.NewSyscallError("rmdir "+l.path, err)
	}
	return nil
}

// prune removes the entries of a directory for which keep is false.
func (l location) prune(keep func(name string) bool) error {
	return l.use(unix.O_PATH|unix.O_DIRECTORY, func(fd int) error {
		names, err := fsmeta.Names(fd)
		for _, name := range names {
			if err == nil && !keep(name) {
				err = l.child(name).remove()
			}
		}
		return err
	})
}

// replace is create for a name that may be taken. It keeps the present file if that has the
// right type and reusable is true for it.
func (l location) replace(kind uint32, target string, reusable func(*fsmeta.Info) bool) error {
	if old, err := l.stat(); err == nil && old.Type() == kind && reusable(&old) {
		return nil
	}
	if err := l.remove(); err != nil {
		return err
	}
	return l.create(kind, target)
}
