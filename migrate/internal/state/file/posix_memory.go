package file

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// Shared memory and semaphores of POSIX (shm_overview(7), sem_overview(7)) are files, but part of the tree, as their kin of
// System V are. Those that it may have made, and alone has open or mapped, go along as other files do when that was asked for
// (carried_dump.go), and are removed with the source's copy.

// posixMemory is where they are.
const posixMemory = "/dev/shm"

// IsPosixMemory reports the path of one.
func IsPosixMemory(path string) bool { return filepath.Dir(path) == posixMemory }

// ownsMemory reports one that the tree may have made, and that nobody else has. Where the whole directory goes along, they
// are files like others.
func ownsMemory(d *kind.TreeDump, path string) bool {
	if !IsPosixMemory(path) || d.Checkpoint || d.Namespace.Managed() && d.Namespace.Private() || d.Sharing == nil || slices.Contains(d.Directories, posixMemory) {
		return false
	}
	var st unix.Statx_t
	const wanted = unix.STATX_TYPE | unix.STATX_UID | unix.STATX_INO | unix.STATX_BTIME // the last from Linux 5.18 on
	if unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, wanted, &st) != nil || st.Mask&wanted != wanted {
		return false
	}
	return st.Mode&unix.S_IFMT == unix.S_IFREG && st.Btime.Sec >= d.Sharing.Began && slices.Contains(d.Sharing.Users, st.Uid) &&
		!d.Sharing.Holds(path, unix.Mkdev(st.Dev_major, st.Dev_minor), st.Ino)
}

// NotePosixMemory marks those of an inventory that go along, and tells of those that may be the tree's and stay: nothing says
// whose one is that nobody has open. The tree may run again.
func NotePosixMemory(d *kind.TreeDump, m *image.Image) {
	has := make(map[string]bool)
	for i := range m.Files {
		if f := &m.Files[i]; f.Identity != nil && IsPosixMemory(f.Path) {
			f.Identity.Memory, has[f.Path] = ownsMemory(d, f.Path), true
		}
	}
	entries, _ := os.ReadDir(posixMemory) // or there are none
	var unused []string
	for _, e := range entries {
		if path := filepath.Join(posixMemory, e.Name()); !has[path] && ownsMemory(d, path) {
			unused = append(unused, path)
		}
	}
	if len(unused) > 0 {
		d.Warn(migrate.CodeLost, "use --carry-directory "+posixMemory+" to migrate all shared memory", "shared memory that no process has open stays behind, although the process may use it: %s", someOf(unused))
	}
}

// CheckPosixMemory reports those that are on their way, and that somebody else has opened since NoteHolders. It takes as long as
// that, if there are any.
func CheckPosixMemory(d *kind.TreeDump, tree []int, joined func(pid int) bool) error {
	along := PosixMemory(d)
	if len(along) == 0 {
		return nil
	}
	now := kind.NewSharing()
	err := d.EachOutsider(tree, joined, func(p procfs.Process, ours bool) {
		if !ours {
			now.Look(p)
		}
	})
	for _, f := range along {
		if now.Holds(string(f.Path), f.Device, f.Inode) {
			d.Block(migrate.CodeOutsideEnd, "stop the other process first", "another process has opened the shared memory %s during the migration", f.Path)
		}
	}
	return err
}

// A LeftFile is one that is removed when the tree has left, if it is still the same.
type LeftFile struct {
	Path   []byte `json:"path"` // which need not be text
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
}

// PosixMemory lists those that go along, as far as is known by now.
func PosixMemory(d *kind.TreeDump) (all []LeftFile) {
	for id, index := range ObjectsOf(d).objectIndex {
		if c := ObjectsOf(d).Objects[index].Carried; c != nil {
			for _, path := range c.Paths {
				if ownsMemory(d, path) {
					all = append(all, LeftFile{[]byte(path), id.Device, id.Inode})
				}
			}
		}
	}
	return all
}

// RemovePosixMemory removes those. It may be repeated.
func RemovePosixMemory(all []LeftFile) error {
	var errs []error
	for _, f := range all {
		var st unix.Stat_t
		if path := string(f.Path); unix.Lstat(path, &st) == nil && st.Dev == f.Device && st.Ino == f.Inode {
			errs = append(errs, os.Remove(path))
		}
	}
	return errors.Join(errs...)
}
