package file

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
)

// directoryRestore holds deleted directories until the skeletons have them.
type directoryRestore struct {
	removed map[kind.FileID]int // directories, by what they were at the source
}

var restoredDirectories = kind.PerRestore(func() *directoryRestore {
	return &directoryRestore{removed: make(map[kind.FileID]int)}
})

// Release implements [kind.Releaser].
func (s *directoryRestore) Release() (fds []int) {
	return kind.Drain(s.removed)
}

// RemovedDirectory describes a directory that link leads to, if it was removed, and says where it was. There is nothing in
// one, and nothing can be made there.
func RemovedDirectory(link string, st *unix.Stat_t) (*image.Removed, string) {
	path, deleted := procfs.CutDeleted(link)
	if !deleted || st.Mode&unix.S_IFMT != unix.S_IFDIR || st.Nlink != 0 {
		return nil, link
	}
	return &image.Removed{Device: st.Dev, Inode: st.Ino, Mode: st.Mode & 0o7777, UID: st.Uid, GID: st.Gid}, filepath.Clean(path)
}

// removedLink does the same for an O_PATH descriptor of a symbolic link.
func removedLink(o *kind.OpenFile) (*image.Removed, string, error) {
	path, deleted := procfs.CutDeleted(o.Link)
	if !deleted || o.Stat.Nlink != 0 {
		return nil, o.Link, nil
	}
	fd, err := o.Duplicate()
	if err != nil {
		return nil, "", err
	}
	defer unix.Close(fd)
	target := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(fd, "", target)
	if err != nil {
		return nil, "", fmt.Errorf("reading the link's target: %w", err)
	}
	return &image.Removed{Device: o.Stat.Dev, Inode: o.Stat.Ino, UID: o.Stat.Uid, GID: o.Stat.Gid, Target: string(target[:n])}, filepath.Clean(path), nil
}

// CheckRemoved warns if a removed directory or link cannot get its old name on this host.
func CheckRemoved(c *kind.Check, path string) {
	const changes = "the removed file %s will have another name in /proc, because %s"
	if c.Rights != nil {
		c.Warn(migrate.CodeRecreated, "", changes, path, "the migration is restricted to specific users")
	} else if _, err := os.Lstat(path); err == nil && !c.Storage.Mirrors(path) {
		c.Warn(migrate.CodeDegraded, "to keep the name, rename the other file on the destination", changes, path, "the path is in use on the destination")
	}
}

// RecreateDirectory returns the agent's descriptor of a replacement for the removed directory or link that was at path.
func RecreateDirectory(r *kind.TreeRestore, path string, was *image.Removed) (fd int, err error) {
	id := kind.FileID{Device: was.Device, Inode: was.Inode}
	if fd, ok := restoredDirectories(r).removed[id]; ok {
		return fd, nil
	}
	if fd, err = createUnlinked(r, path, was.Target); err != nil {
		return -1, err
	}
	restoredDirectories(r).removed[id] = fd
	// Another process may have put its own file there in between.
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Nlink != 0 {
		return -1, errors.Join(fmt.Errorf("another process replaced the placeholder for %s", path), err)
	}
	uid, gid := r.Rights.Owner(was.UID, was.GID)
	if err := unix.Fchownat(fd, "", int(uid), int(gid), unix.AT_EMPTY_PATH); err != nil || was.Target != "" {
		return fd, err
	}
	return fd, unix.Fchmod(fd, was.Mode)
}

// createUnlinked creates and removes a directory or link, under its old name where that is possible.
func createUnlinked(r *kind.TreeRestore, path, target string) (int, error) {
	staged := stage.StagedOf(r)
	named := r.Rights == nil // a restricted user must not choose names that root creates
	if staged.Stage.StagedParent(path) != "" {
		fd, err := staged.Stage.Unlinked(path, target, named)
		if err != nil {
			return -1, fmt.Errorf("creating a placeholder for the deleted file %s: %w", path, err)
		}
		return fd, nil
	}
	if named {
		if fd, err := staged.Namer.Unlinked(path, target); err == nil {
			return fd, nil
		}
	}
	return recreateNameless(r, path, target)
}

// recreateNameless creates the replacement under a random name.
func recreateNameless(r *kind.TreeRestore, path, target string) (fd int, err error) {
	dir := stage.NearestDirectory(path)
	above := dir
	if r.Rights != nil { // ".." leads there
		at, err := r.Rights.Find("/", above, unix.O_DIRECTORY, unix.O_PATH)
		if err != nil {
			return -1, fmt.Errorf("directory %s: %w", above, err)
		}
		defer unix.Close(at)
		above = kind.DescriptorPath(at)
	}
	var name string
	err = stage.StagedOf(r).Namer.Create(dir, func(base string) error {
		name = filepath.Join(above, base)
		if target != "" {
			return os.Symlink(target, name)
		}
		return os.Mkdir(name, 0o700)
	})
	if err != nil {
		return -1, fmt.Errorf("creating a placeholder for the deleted directory %s: %w", path, err)
	}
	if target != "" {
		fd, err = unix.Open(name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		_ = unix.Unlink(name) // the caller checks the link count
	} else {
		fd, err = removeOpened(name)
	}
	if err != nil {
		return -1, fmt.Errorf("removing %s, the placeholder for %s: %w", name, path, err)
	}
	return fd, nil
}

// removeOpened removes a new directory and returns a descriptor of it. Where it is, a user may put something else in its place:
// what can still be reached afterwards is not ours to change.
func removeOpened(name string) (int, error) {
	fd, err := unix.Open(name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, errors.Join(err, unix.Rmdir(name))
	}
	var st unix.Stat_t
	if err = errors.Join(unix.Rmdir(name), unix.Fstat(fd, &st)); err == nil && st.Nlink != 0 {
		err = errors.New("another process replaced it")
	}
	if err != nil {
		return -1, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}
