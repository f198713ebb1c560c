package resource

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/procfs"
)

// Shared memory and semaphores of POSIX (shm_overview(7), sem_overview(7)) are files, but part of the tree, as their kin of
// System V are. Those that it alone has open or mapped go along as other files do when that was asked for (carried_dump.go), and
// are removed with the source's copy.

// posixMemory is where they are.
const posixMemory = "/dev/shm"

// IsPosixMemory reports the path of one.
func IsPosixMemory(path string) bool { return filepath.Dir(path) == posixMemory }

// ownsMemory reports one that nobody but the tree has, and that the tree could remove.
func (d *TreeDump) ownsMemory(path string, id *image.Identity) bool {
	return IsPosixMemory(path) && id.Mode&unix.S_IFMT == unix.S_IFREG && !d.Checkpoint && d.sharing != nil &&
		!d.sharing.holds(path, id.Device, id.Inode) && d.mayRemove(path)
}

// mayRemove reports whether a process of the tree may remove a file from a directory with the sticky bit.
func (d *TreeDump) mayRemove(path string) bool {
	var st unix.Stat_t
	return unix.Lstat(path, &st) == nil && slices.ContainsFunc(d.looksAt, func(pid int) bool {
		status, err := procfs.Process{PID: pid}.Status()
		return err == nil && (status.UIDs[1] == 0 || status.UIDs[1] == st.Uid)
	})
}

// notePosixMemory marks those of an inventory that go along, and tells of those that may be the tree's and stay: nothing says
// whose one is that nobody has open.
func (d *TreeDump) notePosixMemory() {
	has := make(map[string]bool)
	for i := range d.image.Files {
		if f := &d.image.Files[i]; f.Identity != nil {
			f.Identity.Memory, has[f.Path] = d.ownsMemory(f.Path, f.Identity), true
		}
	}
	entries, _ := os.ReadDir(posixMemory) // or there are none
	first := &d.image.Processes[0]
	var unused []string
	for _, e := range entries {
		path, st := filepath.Join(posixMemory, e.Name()), unix.Stat_t{}
		if !has[path] && e.Type().IsRegular() && unix.Lstat(path, &st) == nil && st.Ctim.Sec >= beginning(first.PID) &&
			slices.Contains(first.Threads[0].Credentials.UIDs[:], st.Uid) && !d.sharing.holds(path, st.Dev, st.Ino) {
			unused = append(unused, path)
		}
	}
	if len(unused) > 0 && !slices.Contains(d.Directories, posixMemory) {
		d.Warn(migrate.CodeLost, "--carry-directory "+posixMemory+" has all of it go along", "shared memory that nobody has open may be the process's, and stays: %s", someOf(unused))
	}
}

// A LeftFile is one that is removed when the tree has left, if it is still the same.
type LeftFile struct {
	Path   []byte `json:"path"` // which need not be text
	Device uint64 `json:"device"`
	Inode  uint64 `json:"inode"`
}

// PosixMemory lists those that go along with the image that was taken last.
func (d *TreeDump) PosixMemory() (all []LeftFile) {
	for id, index := range d.objectIndex {
		if c := d.objects[index].Carried; c != nil {
			for _, path := range c.Paths {
				if d.ownsMemory(path, &image.Identity{Device: id.device, Inode: id.inode, Mode: unix.S_IFREG}) {
					all = append(all, LeftFile{[]byte(path), id.device, id.inode})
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
