package lease

import (
	"errors"
	"fmt"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// Hint is the remedy for a HeldError.
const Hint = "make the program release the lease (F_SETLEASE with F_UNLCK) or close the file"

// A HeldError reports a file that cannot be opened without breaking a lease.
type HeldError struct {
	Path string
	PID  int // of the holder; 0 if it is not visible in this PID namespace
}

func (e *HeldError) Error() string {
	holder := "another process"
	if e.PID > 0 {
		holder = fmt.Sprint("process ", e.PID)
	}
	return fmt.Sprintf("%s holds a write lease on %s, and opening the file would break it", holder, e.Path)
}

// Check returns a [*HeldError] if the file behind fd has a write lease.
func Check(fd int) error {
	// Reading /proc/locks waits for an RCU grace period, which is too slow for a freeze.
	held, err := heldInKernel(fd)
	if err == nil && !held {
		return nil
	}
	pid, listed, err := listedHolder(fd)
	if !held && !listed {
		return err
	}
	path, _ := os.Readlink(fmt.Sprintf("/proc/self/fd/%d", fd)) // only for the message
	return &HeldError{Path: path, PID: pid}
}

// listedHolder searches /proc/locks. It compares only inode numbers, because
// btrfs and overlayfs show a different device there than in stat(2).
func listedHolder(fd int) (pid int, found bool, err error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return 0, false, err
	}
	locks, err := procfs.Locks()
	for _, l := range locks {
		if l.Kind == "LEASE" && l.Inode == st.Ino && (l.Write || l.Breaking) {
			return l.PID, true, nil
		}
	}
	return 0, false, err
}

// Prepare loads the BPF programs, so that the first Check does not have to.
func Prepare() { _, _ = loadReader() } // Check works without them

// A reader reads the kernel's lease lists (include/linux/filelock.h).
type reader struct {
	structs      *kmem.Structs
	lock, prefix string // the struct on these lists, and the prefix of its members
}

var loadReader = sync.OnceValues(func() (reader, error) {
	types, err := kmem.Types()
	if err != nil {
		return reader{}, err
	}
	r := reader{lock: "file_lock_core", prefix: "flc_"}
	if !kmem.Has(types, r.lock, "flc_list") { // before Linux 6.9
		r.lock, r.prefix = "file_lock", "fl_"
	}
	r.structs, err = kmem.NewStructs(types, map[string][]string{
		"file":              {"f_inode"},
		"inode":             {"i_flctx"},
		"file_lock_context": {"flc_lease"},
		r.lock:              {r.prefix + "list", r.prefix + "flags", r.prefix + "type"},
	})
	return r, err
})

func heldInKernel(fd int) (bool, error) {
	r, err := loadReader()
	if err != nil {
		return false, err
	}
	file, err := r.structs.File(fd)
	if err != nil {
		return false, err
	}
	inode := r.structs.Struct("file", file).Follow("f_inode", "inode")
	if inode.Number("i_flctx") == 0 {
		return false, inode.Err()
	}
	const (
		flLease   = 32 // FL_LEASE; recalling an NFS delegation (FL_DELEG) is harmless
		maxLeases = 64 // the list can change while it is read
	)
	head := inode.Follow("i_flctx", "file_lock_context").Address("flc_lease")
	link := head
	for range maxLeases {
		if link = inode.Word(link); link == head || inode.Err() != nil {
			return false, inode.Err()
		}
		offset := inode.Other(r.lock, link).Address(r.prefix+"list") - link
		lock := inode.Other(r.lock, link-offset)
		if lock.Number(r.prefix+"flags")&flLease != 0 && lock.Number(r.prefix+"type") == unix.F_WRLCK {
			return true, nil
		}
	}
	return false, errors.New("too many leases")
}
