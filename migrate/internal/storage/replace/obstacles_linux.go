package replace

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// An Obstacle is a state of the destination that would make a rename fail after the commit.
type Obstacle struct{ Detail, Hint string }

func (o *Obstacle) Error() string { return o.Detail + "; " + o.Hint }

func protected(path string) *Obstacle {
	return &Obstacle{path + " is immutable or append-only on the destination", "clear the flag there with chattr -ia"}
}

// CheckDirectory fails if entries cannot be renamed into and out of a directory.
func CheckDirectory(dir string) error {
	var st unix.Statfs_t
	info, err := fsmeta.Stat(unix.AT_FDCWD, dir+"/.") // it may be a symbolic link
	switch err = errors.Join(err, unix.Statfs(dir, &st)); {
	case err != nil:
		return &os.PathError{Op: "stat", Path: dir, Err: err}
	case st.Flags&unix.ST_RDONLY != 0:
		return &Obstacle{dir + " is read-only on the destination", "mount it read-write, or choose another host"}
	case info.Protected:
		return protected(dir)
	}
	return nil
}

// CheckEntry fails if the file at a path, if there is one, cannot be renamed or replaced.
func CheckEntry(path string) error {
	switch info, err := fsmeta.Stat(unix.AT_FDCWD, path); {
	case fsmeta.Vanished(err):
	case err != nil:
		return &os.PathError{Op: "stat", Path: path, Err: err}
	case info.MountPoint:
		return &Obstacle{path + " is a mount point on the destination", "unmount it there"}
	case info.Protected:
		return protected(path)
	}
	return nil
}

// CheckRenames fails if the directory's present mounts or flags would stop a Swap. Neither causes an inotify event.
// Whether its parent can be changed is for CheckDirectory to say.
func (g *Guard) CheckRenames() error {
	if !g.Exists {
		return nil
	}
	mounts, err := procfs.Mounts()
	if err != nil {
		return err
	}
	var paths []string
	for _, m := range mounts {
		if strings.HasPrefix(m.Mountpoint, g.Path+"/") {
			paths = append(paths, m.Mountpoint)
		}
	}
	if g.InPlace {
		fd, err := fsmeta.Open(unix.AT_FDCWD, g.Path, unix.O_PATH|unix.O_DIRECTORY)
		if err != nil {
			return &os.PathError{Op: "open", Path: g.Path, Err: err}
		}
		defer unix.Close(fd)
		names, err := fsmeta.Names(fd)
		if err != nil {
			return &os.PathError{Op: "list", Path: g.Path, Err: err}
		}
		for _, name := range names {
			paths = append(paths, filepath.Join(g.Path, name))
		}
	} else {
		paths = append(paths, g.Path)
	}
	for _, path := range paths {
		if err := CheckEntry(path); err != nil {
			return err
		}
	}
	return nil
}

// Probe renames an empty directory out of the open staging directory, as Publish will rename the copy.
// An overlay whose upper layer lacks extended attributes cannot do that.
func Probe(staging, pool int, name string) error {
	err := unix.Mkdirat(staging, name, 0o700)
	if err == nil {
		err = unix.Renameat(staging, name, pool, name)
	}
	if err == nil {
		err = unix.Unlinkat(pool, name, unix.AT_REMOVEDIR)
	}
	if err != nil {
		return fmt.Errorf("its file system cannot rename a directory: %w", err)
	}
	return nil
}
