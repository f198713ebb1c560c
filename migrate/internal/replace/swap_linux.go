package replace

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/fsmeta"
)

// A Swap is the plan for publishing one directory. It is plain data for the
// agent's journal, and its methods may be repeated after a crash.
type Swap struct {
	Path []byte `json:"path"`
	// Pool is the directory that holds the staging directory, and Staged the copy's name in that.
	Pool   []byte `json:"pool"`
	Staged string `json:"staged"`
	// InPlace keeps the directory's inode and swaps its entries, as for a mount point.
	InPlace bool `json:"in_place,omitempty"`
	// Approved is when the old content was found replaceable, in Unix nanoseconds.
	Approved int64 `json:"approved"`
}

// Parent is the directory whose entries Publish changes.
func (s *Swap) Parent() string {
	if s.InPlace {
		return string(s.Path)
	}
	return filepath.Dir(string(s.Path))
}

// trash is the name, in Parent, of the old content.
func (s *Swap) trash() string { return s.Staged + ".old" }

// Publish moves the copy from the open staging directory to the open Parent.
func (s *Swap) Publish(staging, parent int) error {
	if s.InPlace {
		return s.publishEntries(staging, parent)
	}
	if _, err := fsmeta.Stat(staging, s.Staged); err != nil {
		return ignoreAbsent(err) // done before
	}
	name := filepath.Base(string(s.Path))
	if err := ignoreAbsent(unix.Renameat(parent, name, parent, s.trash())); err != nil {
		return err
	}
	return unix.Renameat(staging, s.Staged, parent, name)
}

// publishEntries renames the copy between its two steps, so that a repetition can tell old entries from new.
func (s *Swap) publishEntries(staging, dir int) error {
	ready := s.Staged + ".ready"
	if _, err := fsmeta.Stat(staging, s.Staged); err == nil {
		if err := s.moveToTrash(dir); err != nil {
			return err
		}
		if err := unix.Renameat(staging, s.Staged, staging, ready); err != nil {
			return err
		}
	}
	copied, err := fsmeta.Open(staging, ready, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return ignoreAbsent(err)
	}
	defer unix.Close(copied)
	info, statErr := fsmeta.Stat(copied, "")
	meta, metaErr := fsmeta.Read(copied, &info)
	if err := errors.Join(statErr, metaErr, moveEntries(copied, dir, "")); err != nil {
		return err
	}
	return meta.Apply(dir)
}

func (s *Swap) moveToTrash(dir int) error {
	if err := unix.Mkdirat(dir, s.trash(), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	trash, err := fsmeta.Open(dir, s.trash(), unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(trash)
	keep := ""
	if fd, err := fsmeta.Open(dir, lostAndFound, unix.O_PATH|unix.O_DIRECTORY); err == nil {
		if names, _ := fsmeta.Names(fd); len(names) == 0 {
			keep = lostAndFound
		}
		unix.Close(fd)
	}
	return moveEntries(dir, trash, keep)
}

func moveEntries(from, to int, except string) error {
	names, err := fsmeta.Names(from)
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return name == except }) {
		if err := unix.Renameat(from, name, to, name); err != nil {
			return &os.PathError{Op: "rename", Path: name, Err: err}
		}
	}
	return err
}

// Purge deletes the old content. If a file in it was written after it had been
// approved, Purge keeps all of it and returns an error that says where.
func (s *Swap) Purge() error {
	id, ours := strings.CutPrefix(s.Staged, fsmeta.StagingPrefix)
	if !ours || strings.Contains(id, "/") {
		return fmt.Errorf("invalid staging name %q", s.Staged)
	}
	fd, err := fsmeta.Open(unix.AT_FDCWD, s.Parent(), unix.O_PATH|unix.O_DIRECTORY)
	if fsmeta.Vanished(err) {
		return nil
	} else if err != nil {
		return err
	}
	defer unix.Close(fd)
	errWritten := errors.New("written late")
	err = fsmeta.Walk(filepath.Join(s.Parent(), s.trash()), func(e *fsmeta.Entry) error {
		if e.Foreign || e.Type() == unix.S_IFREG && min(e.MTime, e.CTime) > s.Approved {
			return errWritten
		}
		return nil
	})
	if errors.Is(err, errWritten) {
		kept := filepath.Base(string(s.Path)) + ".replaced-" + id
		return errors.Join(
			fmt.Errorf("%s was modified on the destination just before it was replaced; its old content is in %s", s.Path, filepath.Join(s.Parent(), kept)),
			unix.Renameat(fd, s.trash(), fd, kept),
		)
	}
	if err != nil {
		return ignoreAbsent(err)
	}
	return os.RemoveAll(filepath.Join(fsmeta.Path(fd), s.trash()))
}

func ignoreAbsent(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
