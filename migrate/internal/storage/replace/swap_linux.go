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

	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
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
	// Aside is where the old content is kept; nil if it is deleted.
	Aside []byte `json:"aside,omitempty"`
}

// Parent is the directory whose entries Publish changes.
func (s *Swap) Parent() string {
	if s.InPlace {
		return string(s.Path)
	}
	return filepath.Dir(string(s.Path))
}

// trash is the name, in Parent, of the old content. An earlier release, which does not know Aside, would delete ".old".
func (s *Swap) trash() string {
	if s.Aside != nil {
		return s.Staged + ".kept"
	}
	return s.Staged + ".old"
}

// Publish moves the copy from the open staging directory to the open Parent.
func (s *Swap) Publish(staging, parent int) error {
	if s.InPlace {
		return s.publishEntries(staging, parent)
	}
	if _, err := fsmeta.Stat(staging, s.Staged); err != nil {
		return ignoreAbsent(err) // done before
	}
	name := filepath.Base(string(s.Path))
	if err := ignoreAbsent(s.retire(parent, name, parent, s.trash())); err != nil {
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
	if err := errors.Join(statErr, metaErr, moveEntries(copied, dir, "", unix.Renameat)); err != nil {
		return err
	}
	return meta.Apply(dir)
}

func (s *Swap) moveToTrash(dir int) error {
	trash, err := makeTrash(dir, s.trash())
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
	if err := moveEntries(dir, trash, keep, s.retire); err != nil {
		return err
	}
	return s.copyMeta(dir, trash)
}

// retire moves an old entry to the trash. The kernel refuses to rename a directory of an overlay's
// lower layer, or one with another quota project, so such a directory is emptied and removed.
func (s *Swap) retire(from int, name string, to int, newName string) error {
	if err := unix.Renameat(from, name, to, newName); !errors.Is(err, unix.EXDEV) {
		return err
	}
	return s.dismantle(from, name, to, newName)
}

// dismantle removes an entry without renaming it, which would copy a file up from a lower layer.
// Only files that were written after the approval go to the trash, unless all are set aside.
func (s *Swap) dismantle(from int, name string, to int, newName string) error {
	switch info, err := fsmeta.Stat(from, name); {
	case err != nil:
		return err
	case s.writtenLate(&info), s.Aside != nil && !info.IsDir():
		return unix.Renameat(from, name, to, newName)
	case !info.IsDir():
		return unix.Unlinkat(from, name, 0)
	}
	dir, err := fsmeta.Open(from, name, unix.O_PATH|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	trash, err := makeTrash(to, newName)
	if err != nil {
		return err
	}
	defer unix.Close(trash)
	if err := errors.Join(moveEntries(dir, trash, "", s.retireFromLayer), s.copyMeta(dir, trash)); err != nil {
		return err
	}
	return unix.Unlinkat(from, name, unix.AT_REMOVEDIR)
}

// retireFromLayer is retire for an entry of a directory that cannot be renamed. Its subdirectories often can be.
func (s *Swap) retireFromLayer(from int, name string, to int, newName string) error {
	if info, err := fsmeta.Stat(from, name); err == nil && info.IsDir() {
		return s.retire(from, name, to, newName)
	}
	return s.dismantle(from, name, to, newName)
}

func (s *Swap) writtenLate(info *fsmeta.Info) bool {
	return info.Type() == unix.S_IFREG && min(info.MTime, info.CTime) > s.Approved
}

func makeTrash(dir int, name string) (int, error) {
	if err := unix.Mkdirat(dir, name, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return -1, err
	}
	return fsmeta.Open(dir, name, unix.O_PATH|unix.O_DIRECTORY)
}

func moveEntries(from, to int, except string, move func(from int, name string, to int, newName string) error) error {
	names, err := fsmeta.Names(from)
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return name == except }) {
		if err := move(from, name, to, name); err != nil {
			return &os.PathError{Op: "rename", Path: name, Err: err}
		}
	}
	return err
}

// Rescue keeps the old content from Purge if a file in it was written after it had been approved,
// or if a process uses it. It then returns an error that says where the content is. It also sets content aside.
func (s *Swap) Rescue() error {
	return s.inParent(func(parent int, id string) error {
		if s.Aside != nil {
			return s.keepAside(parent)
		}
		var old contents
		why := ""
		err := fsmeta.Walk(filepath.Join(s.Parent(), s.trash()), func(e *fsmeta.Entry) error {
			if old.add(e); e.Foreign || s.writtenLate(&e.Info) {
				why = "was modified on the destination just before it was replaced"
			}
			return nil
		})
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		uses, usesErr := old.uses()
		uses = slices.DeleteFunc(uses, func(u Use) bool { return u.Hidden }) // preflight has warned of them
		switch err = errors.Join(err, usesErr); {
		case err != nil:
			why = fmt.Sprintf("was replaced, but could not be checked for late changes (%v)", err)
		case len(uses) > 0:
			why = fmt.Sprintf("was replaced while process %d on the destination was using it", uses[0].PID)
		case why == "":
			return nil
		}
		kept := filepath.Base(string(s.Path)) + ".replaced-" + id
		return errors.Join(
			fmt.Errorf("%s %s; its old content is in %s", s.Path, why, filepath.Join(s.Parent(), kept)),
			unix.Renameat(parent, s.trash(), parent, kept),
		)
	})
}

// Purge deletes the old content. Call it only after Rescue has returned nil.
func (s *Swap) Purge() error {
	if s.Aside != nil {
		return nil
	}
	return s.inParent(func(parent int, _ string) error {
		return os.RemoveAll(filepath.Join(fsmeta.Path(parent), s.trash()))
	})
}

// inParent calls f with the open Parent, if it exists, and the unique part of the staging name.
func (s *Swap) inParent(f func(parent int, id string) error) error {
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
	return f(fd, id)
}

func ignoreAbsent(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
