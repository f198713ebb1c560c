package cgroup

import (
	"fmt"
	"io"
	"os"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// A Hierarchy is the tree of all control groups that this program can see.
type Hierarchy struct {
	Path  string   // valid until Close
	mount *os.File // of a hierarchy that is mounted nowhere, or nil
}

// Open finds the hierarchy.
func Open() (*Hierarchy, error) {
	path, err := mountedAt()
	if err != nil || path != "" {
		return &Hierarchy{Path: path}, err
	}
	mount, err := mountOutOfSight()
	if err != nil {
		return nil, err
	}
	return &Hierarchy{Path: fmt.Sprintf("/proc/self/fd/%d", mount.Fd()), mount: mount}, nil
}

// Close gives the hierarchy up.
func (h *Hierarchy) Close() error {
	if h.mount == nil {
		return nil
	}
	return h.mount.Close()
}

// mountedAt is where cgroup2 is mounted on this machine, or "". It may be
// beside the hierarchies of version 1 or alone.
func mountedAt() (string, error) {
	mounts, err := os.Open("/proc/self/mountinfo")
	if err != nil {
		return "", err
	}
	defer mounts.Close()
	return cgroup2In(mounts)
}

// cgroup2In is where the first cgroup2 in a list of mounts is mounted, or "".
func cgroup2In(mounts io.Reader) (string, error) {
	found, err := mountinfo.GetMountsFromReader(mounts, mountinfo.FSTypeFilter("cgroup2"))
	if err != nil || len(found) == 0 {
		return "", err
	}
	return found[0].Mountpoint, nil
}

// mountOutOfSight mounts cgroup2 without putting it anywhere. It is for
// machines that do not mount it at all: elsewhere a second mount would reset
// the options of the first (apply_cgroup_root_flags in kernel/cgroup/cgroup.c).
func mountOutOfSight() (*os.File, error) {
	fsfd, err := unix.Fsopen("cgroup2", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("cgroup2 is not mounted and cannot be opened (the kernel needs CONFIG_CGROUPS): %w", err)
	}
	defer unix.Close(fsfd)
	if err := unix.FsconfigCreate(fsfd); err != nil {
		return nil, fmt.Errorf("creating a cgroup2 superblock: %w", err)
	}
	fd, err := unix.Fsmount(fsfd, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("creating a detached cgroup2 mount: %w", err)
	}
	return os.NewFile(uintptr(fd), "cgroup2"), nil
}
