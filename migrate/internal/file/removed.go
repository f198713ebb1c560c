package file

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/stage"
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

// RecreateDirectory makes one in the place of one that was at path, once, and returns a descriptor of it.
func RecreateDirectory(r *kind.TreeRestore, path string, was *image.Removed) (int, error) {
	id := kind.FileID{Device: was.Device, Inode: was.Inode}
	if fd, ok := restoredDirectories(r).removed[id]; ok {
		return fd, nil
	}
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
	err := stage.StagedOf(r).Namer.Create(dir, func(base string) error {
		name = filepath.Join(above, base)
		return os.Mkdir(name, 0o700)
	})
	if err != nil {
		return -1, fmt.Errorf("creating a placeholder for the deleted directory %s: %w", path, err)
	}
	fd, err := removeOpened(name)
	if err != nil {
		return -1, fmt.Errorf("removing directory %s, the placeholder for %s: %w", name, path, err)
	}
	restoredDirectories(r).removed[id] = fd
	uid, gid := r.Rights.Owner(was.UID, was.GID)
	return fd, errors.Join(unix.Fchown(fd, int(uid), int(gid)), unix.Fchmod(fd, was.Mode))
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
