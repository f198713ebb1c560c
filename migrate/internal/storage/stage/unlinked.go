package stage

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// /proc shows an unlinked file under the last name that it had, so a directory or symbolic link must have its real name for
// an instant. Unlike a random name, that one may be in use by the time of a cleanup, which therefore removes only what
// carries one of these marks.
const (
	placeholderMode = unix.S_ISVTX // of a directory
	placeholderTime = 1            // the modification time of a link, in seconds

	maxPlaceholders = maxFleeting / 4 // of one path, with its missing parents
)

func isPlaceholder(path string) bool {
	var st unix.Stat_t
	if unix.Lstat(path, &st) != nil {
		return false
	}
	return st.Mode&^unix.S_ISGID == unix.S_IFDIR|placeholderMode || st.Mode&unix.S_IFMT == unix.S_IFLNK && st.Mtim == unix.Timespec{Sec: placeholderTime}
}

// placeholders lists a path and its missing parents, outermost first. It is nil if there are too many.
func placeholders(path string) (all []string) {
	for dir := NearestDirectory(path); path != dir; path = filepath.Dir(path) {
		all = append(all, path)
	}
	if len(all) > maxPlaceholders {
		return nil
	}
	slices.Reverse(all)
	return all
}

// reserve adds paths to the plan, and reports whether any was new.
func (f *Fleeting) reserve(paths []string) (grown bool) {
	for _, path := range paths {
		if !slices.ContainsFunc(*f, func(known []byte) bool { return string(known) == path }) {
			*f, grown = append((*f)[max(0, len(*f)+1-maxFleeting):], []byte(path)), true
		}
	}
	return grown
}

func isRandomName(path string) bool { return strings.HasPrefix(filepath.Base(path), stagingPrefix) }

// Unlinked creates a directory at path, or a symbolic link if target is not empty, opens it and removes it again with any
// parents that were missing. It fails if the path is in use.
func (n Namer) Unlinked(path, target string) (fd int, err error) {
	all := placeholders(path)
	if len(all) == 0 {
		return -1, unix.ENAMETOOLONG
	}
	if n.Plan.reserve(all) {
		if err := n.Save(); err != nil {
			return -1, err
		}
	}
	top := filepath.Dir(all[0])
	dir, err := unix.Openat2(unix.AT_FDCWD, top, &unix.OpenHow{Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return -1, err
	}
	defer unix.Close(dir)
	if target == "" {
		return unlinkedBelow(dir, all, unix.O_RDONLY|unix.O_DIRECTORY, nil)
	}
	return unlinkedBelow(dir, all, unix.O_PATH, func(parent int, name string) error {
		return n.Create(top, func(random string) error {
			if err := unix.Symlinkat(target, dir, random); err != nil {
				return err
			}
			err := unix.UtimesNanoAt(dir, random, []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Sec: placeholderTime}}, unix.AT_SYMLINK_NOFOLLOW)
			if err == nil {
				err = unix.Renameat2(dir, random, parent, name, unix.RENAME_NOREPLACE)
			}
			if err != nil {
				return errors.Join(err, unix.Unlinkat(dir, random, 0))
			}
			return nil
		})
	})
}

// unlinkedBelow creates nested directories in dir and opens the innermost, which link creates instead if it is not nil.
func unlinkedBelow(dir int, paths []string, flags int, link func(parent int, name string) error) (fd int, err error) {
	name, last, removal := filepath.Base(paths[0]), len(paths) == 1, unix.AT_REMOVEDIR
	if last && link != nil {
		removal, err = 0, link(dir, name)
	} else {
		err = unix.Mkdirat(dir, name, placeholderMode)
	}
	if err != nil {
		return -1, err
	}
	if last {
		fd, err = unix.Openat(dir, name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	} else if fd, err = unix.Openat(dir, name, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0); err == nil {
		inner := fd
		fd, err = unlinkedBelow(inner, paths[1:], flags, link)
		unix.Close(inner)
	}
	if failed := unix.Unlinkat(dir, name, removal); failed != nil && err == nil {
		return -1, errors.Join(failed, unix.Close(fd))
	}
	return fd, err
}
