package stage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/fhs"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/replace"
)

// A Staging is where files lie that come along with a process, until it runs here. Beside their places are directories that
// nobody but root can enter, and what is in those already looks as it is to be:
//
//	/srv/.pagurus-ID/.pagurus-ID.tree/app/data/file   will be /srv/app/data/file, if there is no /srv/app yet
//	/srv/.pagurus-ID/.pagurus-ID.7                    is of object 7, and has no name, or none yet
//
// Who owns /srv can put something else in the place of ours. Then it does not have these names in it, or is not root's, and we
// leave it alone.
//
// It is plain data, for the plan of who takes over: whatever it lists is to be saved before it is made. Paths are bytes, as
// they need not be text.
type Staging struct {
	Name string   `json:"name,omitempty"` // of each of these directories
	Over bool     `json:"over,omitempty"` // other files are replaced
	Dirs [][]byte `json:"dirs,omitempty"` // in which there may be one
	// Replace are files that are replaced even without Over.
	Replace [][]byte `json:"replace,omitempty"`
	// Aside are those among them that are kept under another name.
	Aside [][]byte `json:"aside,omitempty"`
	// Swaps are the carried directories.
	Swaps []replace.Swap `json:"swaps,omitempty"`
}

// stagingPrefix begins the names of our directories.
const stagingPrefix = fsmeta.StagingPrefix

// NewStaging starts with nothing.
func NewStaging(migration string, over bool) Staging {
	return Staging{Name: stagingPrefix + migration, Over: over}
}

// Valid reports whether a plan that was read is one of ours: what it names is removed.
func (s *Staging) Valid() bool {
	return strings.HasPrefix(s.Name, stagingPrefix) && filepath.Base(s.Name) == s.Name
}

func (s *Staging) tree() string { return s.Name + ".tree" }

func (s *Staging) probe() string { return s.Name + ".probe" }

func (s *Staging) nameless(object int) string { return fmt.Sprint(s.Name, ".", object) }

// open opens our directory in another one. If there is none, or another one, the error is fs.ErrNotExist.
func (s *Staging) open(outer int) (int, error) {
	fd, err := unix.Openat(outer, s.Name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP) {
		return -1, fs.ErrNotExist
	}
	if err != nil {
		return -1, err
	}
	var st unix.Stat_t
	if err = unix.Fstat(fd, &st); err == nil && (int(st.Uid) != os.Geteuid() || st.Mode&0o077 != 0) {
		err = fs.ErrNotExist
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// each calls f for each of our directories that is there still, with the one that it is in.
func (s *Staging) each(f func(path string, outer, ours int) error) (errs []error) {
	for _, dir := range s.Dirs {
		path := string(dir)
		outer, err := openDirectory(path)
		if err != nil {
			continue // who can take it away may do so
		}
		ours, err := s.open(outer)
		if err == nil {
			err = f(path, outer, ours)
			unix.Close(ours)
		} else if errors.Is(err, fs.ErrNotExist) {
			err = nil
		}
		unix.Close(outer)
		if err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}

// CheckIntact fails if a staging directory has been removed or replaced. Publish cannot tell that from a repetition.
func (s *Staging) CheckIntact() error {
	found := make(map[string]bool)
	errs := s.each(func(path string, _, _ int) error {
		found[path] = true
		return nil
	})
	for _, dir := range s.Dirs {
		if !found[string(dir)] {
			errs = append(errs, fmt.Errorf("the carried files that were staged in %s are no longer there", filepath.Join(string(dir), s.Name)))
		}
	}
	return errors.Join(errs...)
}

// Publish puts everything in its place, for good. It may be repeated. What could not be done is returned: the process has
// these files all the same, and nobody removes them.
func (s *Staging) Publish() (lost []error) {
	return s.each(func(path string, outer, ours int) error {
		tree, err := openBelow(ours, s.tree())
		if err == nil {
			err = s.move(tree, outer, path)
			unix.Close(tree)
		}
		swapErr := s.publishSwaps(path, ours) // after their parents
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return errors.Join(fmt.Errorf("carried files could not be put in place and remain in %s: %w", filepath.Join(path, s.Name, s.tree()), err), swapErr)
		}
		if swapErr != nil {
			return swapErr
		}
		return s.clear(outer, ours)
	})
}

// move moves all that is in one directory to another one, whose path is for errors.
func (s *Staging) move(from, to int, path string) error {
	names, err := namesIn(from)
	errs := []error{err}
	for _, name := range names {
		err := s.moveOne(from, to, name, filepath.Join(path, name))
		if errors.Is(err, fs.ErrExist) {
			err = s.merge(from, to, name, filepath.Join(path, name))
		}
		if err != nil {
			errs = append(errs, &os.PathError{Op: "rename", Path: filepath.Join(path, name), Err: err})
		}
	}
	return errors.Join(errs...)
}

func (s *Staging) moveOne(from, to int, name, path string) error {
	var st, there unix.Stat_t
	if err := unix.Fstatat(from, name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return err
	}
	if slices.ContainsFunc(s.Aside, func(p []byte) bool { return string(p) == path }) {
		if err := unix.Renameat(to, name, to, fhs.Aside(name, strings.TrimPrefix(s.Name, stagingPrefix))); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	replaces := s.Over || slices.ContainsFunc(s.Replace, func(p []byte) bool { return string(p) == path })
	if replaces && st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return unix.Renameat(from, name, to, name)
	}
	err := unix.Renameat2(from, name, to, name, unix.RENAME_NOREPLACE)
	if errors.Is(err, unix.EINVAL) { // a file system that cannot see to that
		if unix.Fstatat(to, name, &there, unix.AT_SYMLINK_NOFOLLOW) == nil {
			return fs.ErrExist
		}
		err = unix.Renameat(from, name, to, name)
	}
	return err
}

// merge moves what is in a directory where there is one of that name by now.
func (s *Staging) merge(from, to int, name, path string) error {
	inner, err := openBelow(from, name)
	if err != nil {
		return fs.ErrExist // it is a file
	}
	defer unix.Close(inner)
	there, err := openBelow(to, name)
	if err != nil {
		return fs.ErrExist
	}
	defer unix.Close(there)
	if err := s.move(inner, there, path); err != nil {
		return err
	}
	return unix.Unlinkat(from, name, unix.AT_REMOVEDIR)
}

func openBelow(dir int, name string) (int, error) {
	return unix.Openat(dir, name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
}

// Sync has what was published outlive a failure of the machine. It does not wait for long: a process stands still meanwhile.
func (s *Staging) Sync(others ...string) error {
	const patience = 2 * time.Second
	paths := others
	for _, dir := range s.Dirs {
		paths = append(paths, string(dir))
	}
	for _, swap := range s.Swaps {
		if !slices.Contains(paths, swap.Parent()) {
			paths = append(paths, swap.Parent())
		}
	}
	done := make(chan error, len(paths))
	for _, path := range paths {
		go func() { done <- SyncDirectory(path) }()
	}
	timer := time.NewTimer(patience)
	defer timer.Stop()
	var errs []error
	for range paths {
		select {
		case err := <-done:
			errs = append(errs, err)
		case <-timer.C:
			late := fmt.Errorf("the names of the carried files had not reached the disk after %v; a crash of the destination now could lose them", patience)
			return errors.Join(append(errs, kind.Minor(late))...)
		}
	}
	return errors.Join(errs...)
}

// SyncDirectory has the disk get what was made and removed in a directory.
func SyncDirectory(path string) error {
	open := openDirectory
	if strings.HasPrefix(path, "/proc/") { // the agent's own directory, as seen from a container's mounts
		open = func(path string) (int, error) { return unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0) }
	}
	at, err := open(path)
	if err != nil {
		return err
	}
	fd, err := kind.Reopen(at, unix.O_RDONLY|unix.O_DIRECTORY)
	if err == nil {
		err = errors.Join(unix.Fsync(fd), unix.Close(fd))
	}
	if err != nil {
		return &os.PathError{Op: "sync", Path: path, Err: err}
	}
	return nil
}

// Discard removes all that was made. It may be repeated.
func (s *Staging) Discard() error {
	return errors.Join(s.each(func(path string, outer, ours int) error {
		if err := s.clear(outer, ours); err != nil {
			return fmt.Errorf("removing staged files from %s: %w", path, err)
		}
		return nil
	})...)
}

// clear removes our directory with all that is in it.
func (s *Staging) clear(outer, ours int) error {
	names, err := namesIn(ours)
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(kind.DescriptorPath(ours))
	if err != nil {
		return err
	}
	defer root.Close()
	for _, name := range names {
		if strings.HasPrefix(name, s.Name+".") {
			if err := root.RemoveAll(name); err != nil {
				return err
			}
		}
	}
	_ = unix.Unlinkat(outer, s.probe(), unix.AT_REMOVEDIR) // left only by a crash
	err = unix.Unlinkat(outer, s.Name, unix.AT_REMOVEDIR)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ENOTEMPTY) { // another one is there by now
		return nil
	}
	return err
}

// openDirectory opens a directory by symbolic links of root's alone: others could have us write where they may not.
func openDirectory(path string) (int, error) {
	const most = 40 // MAXSYMLINKS (include/linux/namei.h)
	for range most {
		how := unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS}
		fd, err := unix.Openat2(unix.AT_FDCWD, path, &how)
		if err == nil {
			return fd, nil
		}
		if !errors.Is(err, unix.ELOOP) {
			return 0, &os.PathError{Op: "open", Path: path, Err: err}
		}
		if path, err = followLink(path); err != nil {
			return 0, err
		}
	}
	return 0, &os.PathError{Op: "open", Path: path, Err: unix.ELOOP}
}

// followLink puts what the first symbolic link of a path leads to in its place.
func followLink(path string) (string, error) {
	parts := strings.Split(path, "/")
	for i := range parts {
		at := "/" + filepath.Join(parts[:i+1]...)
		var st unix.Stat_t
		if err := unix.Lstat(at, &st); err != nil {
			return "", &os.PathError{Op: "lstat", Path: at, Err: err}
		}
		if st.Mode&unix.S_IFMT != unix.S_IFLNK {
			continue
		}
		if st.Uid != 0 {
			return "", fmt.Errorf("refusing to follow the symbolic link %s, which belongs to user %d: %w", at, st.Uid, fs.ErrPermission)
		}
		to, err := os.Readlink(at)
		if err != nil {
			return "", err
		}
		if !filepath.IsAbs(to) {
			to = filepath.Join(filepath.Dir(at), to)
		}
		return filepath.Join(append([]string{to}, parts[i+1:]...)...), nil
	}
	return path, nil // it was one
}
