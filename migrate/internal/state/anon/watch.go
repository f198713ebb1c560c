package anon

import (
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
)

// watchesLater reports that files may come along with the tree. They get to their places after COMMIT, of which programs that
// watch these would hear: so watches are made then.
func watchesLater(m *image.Image) bool { return len(m.Directories) > 0 }

// A Watching is an inotify instance that gets its watches then, or a group of fanotify.
type Watching struct {
	kind.Place
	Inotify  *image.Inotify
	Marks    []image.FanotifyMark
	Unlinked []UnlinkedWatch `cbor:",omitempty"`
}

func Watchings(m *image.Image) (all []Watching) {
	for _, h := range kind.HeldFiles(m, func(f *image.File) bool { return f.Fanotify != nil }) {
		all = append(all, Watching{Place: h.Place, Marks: h.Fanotify.Marks})
	}
	for _, h := range kind.HeldFiles(m, func(f *image.File) bool { return f.Inotify != nil }) {
		switch unlinked := unlinkedWatches(m, h.Inotify); {
		case watchesLater(m):
			all = append(all, Watching{Place: h.Place, Inotify: h.Inotify, Unlinked: unlinked})
		case len(unlinked) > 0:
			all = append(all, Watching{Place: h.Place, Inotify: &image.Inotify{Next: h.Inotify.Next}, Unlinked: unlinked})
		}
	}
	return all
}

// RestoreWatches adds inotify watches and fanotify marks, and returns the failures. It may be repeated.
func RestoreWatches(all []Watching, in kind.Namespace) (lost []error) {
	for _, instance := range all {
		fd, err := instance.Duplicate()
		if errors.Is(err, unix.ESRCH) {
			continue // the process was killed
		}
		if err != nil {
			lost = append(lost, fmt.Errorf("watches of %v: %w", instance.Place, err))
			continue
		}
		for _, w := range instance.Unlinked {
			if err := w.add(fd); err != nil {
				lost = append(lost, err)
			}
		}
		if instance.Inotify != nil {
			lost = append(lost, addWatches(fd, instance.Inotify)...)
		}
		for _, m := range instance.Marks {
			if err := addMark(fd, in.Init, m); err != nil {
				lost = append(lost, fmt.Errorf("watching %s: %w", m.Path, err))
			}
		}
		unix.Close(fd)
	}
	return lost
}

func mustHaveWatched(c *kind.Check, path, by string) {
	if _, err := os.Lstat(path); err != nil && !file.Comes(c, path) {
		c.Block(migrate.CodeFileMissing, "create it on the destination, or use a shared file system", "%s is watched by %s but does not exist on the destination", path, by)
	}
}

// hexWords reads the line of a watch in fdinfo, and keeps the errors.
type hexWords struct {
	line string
	err  error
}

func (w *hexWords) number(name string, bits int) uint64 {
	word, _ := procfs.Word(w.line, name)
	n, err := strconv.ParseUint(word, 16, bits)
	w.err = errors.Join(w.err, err)
	return n
}

// device is in the kernel's own coding there: 12 bits and 20 bits.
func (w *hexWords) device() uint64 {
	device := w.number("sdev", 32)
	return unix.Mkdev(uint32(device>>20), uint32(device&(1<<20-1)))
}

func (w *hexWords) file() watchedFile {
	word, _ := procfs.Word(w.line, "f_handle")
	raw, err := hex.DecodeString(word)
	w.err = errors.Join(w.err, err)
	return watchedFile{w.device(), w.number("ino", 64), unix.NewFileHandle(int32(w.number("fhandle-type", 32)), raw)}
}

// A watchedFile is the file of a watch as fdinfo names it.
type watchedFile struct {
	device, inode uint64
	handle        unix.FileHandle
}

// path finds a path to the file by its handle on one of the mounts of its device
// (open_by_handle_at(2)). It is empty if there is none.
func (w watchedFile) path() string {
	mounts, err := procfs.Mounts()
	if err != nil {
		return ""
	}
	for _, point := range mountPoints(mounts, w.device) {
		mount, err := unix.Open(point, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			continue
		}
		fd, err := unix.OpenByHandleAt(mount, w.handle, unix.O_PATH|unix.O_CLOEXEC)
		unix.Close(mount)
		if err != nil {
			continue
		}
		path, err := os.Readlink(kind.DescriptorPath(fd))
		unix.Close(fd)
		var st unix.Stat_t
		if err == nil && unix.Lstat(path, &st) == nil && st.Ino == w.inode {
			return path
		}
	}
	return ""
}

// mountPoints are where a device is mounted.
func mountPoints(mounts []*procfs.Mount, device uint64) []string {
	var points []string
	for _, m := range mounts {
		if procfs.MountDevice(m) == device {
			points = append(points, m.Mountpoint)
		}
	}
	return points
}
