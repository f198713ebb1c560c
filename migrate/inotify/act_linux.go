package inotify

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A stage has a directory or a file for each watch, named by its number. A watch hears nothing but for the moment of an event.
type stage struct {
	fd    int
	top   string
	files map[int]bool // of watches: that it is no directory
}

const (
	deaf = unix.IN_UNMOUNT // a mask cannot be empty
	// Without a name, all but these tell whether a directory is watched.
	ofEither = unix.IN_MOVE_SELF | unix.IN_DELETE_SELF | unix.IN_IGNORED
)

// actOut has an instance get the events, and removes the watches that this takes.
func actOut(fd int, events []image.InotifyEvent) error {
	mount, err := newFileSystem()
	if err != nil {
		return fmt.Errorf("creating a temporary file system: %w", err)
	}
	defer unix.Close(mount)
	s := stage{fd: fd, top: pathOf(mount), files: make(map[int]bool)}
	for _, e := range events {
		s.files[e.Watch] = s.files[e.Watch] || e.Name == "" && e.Mask&(unix.IN_ISDIR|ofEither) == 0
	}
	for watch, file := range s.files {
		if err := errors.Join(create(s.path(watch, ""), !file), s.listen(watch, deaf)); err != nil {
			return err
		}
	}
	renames := make(map[uint32]bool)
	for len(events) > 0 {
		e, n := events[0], 1
		if e.Cookie != 0 && renames[e.Cookie] {
			return errors.New("the two events of a rename are not adjacent")
		}
		if renames[e.Cookie] = true; e.Cookie != 0 && len(events) > 1 && events[1].Cookie == e.Cookie {
			n = 2
		}
		if err := s.act(events[:n]); err != nil {
			return fmt.Errorf("replaying event %#x for %q: %w", e.Mask, e.Name, err)
		}
		events = events[n:]
	}
	for watch := range s.files {
		s.remove(watch)
	}
	return nil
}

func newFileSystem() (int, error) {
	fs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fs)
	if err := unix.FsconfigCreate(fs); err != nil {
		return -1, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
}

func (s *stage) path(watch int, name string) string {
	return filepath.Join(s.top, strconv.Itoa(watch), name)
}

func (s *stage) listen(watch int, mask uint32) error {
	return Watch(s.fd, image.InotifyWatch{Number: watch, Path: s.path(watch, ""), Mask: mask})
}

func (s *stage) remove(watch int) {
	_, _ = unix.InotifyRmWatch(s.fd, uint32(watch)) // it may have gone with its file
}

// act acts out one event, or the two of a rename, and leaves the directories empty.
func (s *stage) act(events []image.InotifyEvent) error {
	first, last := events[0], events[len(events)-1]
	kind, directory := first.Mask&^unix.IN_ISDIR, first.Mask&unix.IN_ISDIR != 0
	path, other := s.path(first.Watch, first.Name), filepath.Join(s.top, "elsewhere")
	switch {
	case kind == unix.IN_IGNORED:
		s.remove(first.Watch)
		return nil
	case kind == unix.IN_DELETE_SELF:
		return errors.Join(s.listen(first.Watch, kind), os.Remove(path))
	case kind == unix.IN_MOVED_TO:
		path, other = other, path
	case len(events) == 2:
		other = s.path(last.Watch, last.Name)
	}
	if first.Name != "" && kind != unix.IN_CREATE {
		if err := create(path, directory); err != nil {
			return err
		}
	}
	mask := (first.Mask | last.Mask) &^ unix.IN_ISDIR
	err := errors.Join(s.listen(first.Watch, mask), s.listen(last.Watch, mask), do(kind, path, other, directory), s.listen(first.Watch, deaf), s.listen(last.Watch, deaf))
	if first.Name != "" {
		err = errors.Join(err, os.RemoveAll(path), os.RemoveAll(other))
	}
	return err
}

// do does to a path what an event tells of.
func do(kind uint32, path, other string, directory bool) error {
	omit := unix.Timespec{Nsec: unix.UTIME_OMIT}
	switch kind {
	case unix.IN_CREATE:
		return create(path, directory)
	case unix.IN_DELETE:
		return os.Remove(path)
	case unix.IN_MOVED_FROM, unix.IN_MOVED_TO:
		return unix.Rename(path, other)
	case unix.IN_MOVE_SELF: // two of the same kind count as one
		return errors.Join(unix.Rename(path, other), unix.Rename(other, path))
	case unix.IN_ATTRIB:
		return unix.Chmod(path, 0o700)
	case unix.IN_ACCESS:
		return unix.UtimesNano(path, []unix.Timespec{{}, omit})
	case unix.IN_MODIFY:
		return unix.UtimesNano(path, []unix.Timespec{omit, {}})
	case unix.IN_OPEN, unix.IN_CLOSE_NOWRITE:
		return visit(path, unix.O_RDONLY)
	case unix.IN_CLOSE_WRITE:
		return visit(path, unix.O_WRONLY)
	}
	return errors.ErrUnsupported
}

func create(path string, directory bool) error {
	if directory {
		return unix.Mkdir(path, 0o700)
	}
	return unix.Mknod(path, unix.S_IFREG|0o600, 0)
}

func visit(path string, flags int) error {
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return unix.Close(fd)
}
