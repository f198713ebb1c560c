package worker

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A View says whose namespaces a worker starts in.
type View struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // as in /proc/PID/stat
	// Namespaces is as in image.Workload. If the process has exited, the worker gets empty ones
	// in their place, so that a recovery cannot remove the host's objects for the workload's.
	Namespaces []string `json:"namespaces,omitempty"`
	// Host gives the worker the host's mounts instead, with the process's Private directories on top.
	// A unit's companions need that, because the unit's mounts hide or restrict their files.
	Host    bool     `json:"host,omitempty"`
	Private []string `json:"private,omitempty"`
	// Volumes are directories of the host that the worker sees at [image.VolumePath].
	Volumes []Volume `json:"volumes,omitempty"`
}

// ViewOf returns the view of a running process.
func ViewOf(pid int, namespaces []string) (View, error) {
	stat, err := procfs.Process{PID: pid}.Stat()
	return View{PID: pid, Start: stat.StartTime, Namespaces: namespaces}, err
}

// kernelMounts are the host's file systems that the engine needs.
var kernelMounts = []string{"/proc", "/sys"}

// enter moves the calling thread into the view for good.
func (v View) enter() error {
	trees, err := cloneMounts(kernelMounts)
	if err != nil {
		return err
	}
	defer closeAll(trees)
	host, err := os.Open("/proc/self/ns/mnt")
	if err != nil {
		return err
	}
	defer host.Close()
	volumes, err := cloneVolumes(v.Volumes)
	if err != nil {
		return err
	}
	defer closeAll(slices.Collect(maps.Values(volumes)))
	joined, err := v.join()
	if err != nil {
		return fmt.Errorf("joining the namespaces of process %d: %w", v.PID, err)
	}
	var private []int
	if joined && v.Host {
		if private, err = cloneMounts(v.Private); err != nil {
			return err
		}
		defer closeAll(private)
		if err := unix.Setns(int(host.Fd()), unix.CLONE_NEWNS); err != nil {
			return os.NewSyscallError("setns", err)
		}
	}
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil { // nothing below may reach the workload
		return fmt.Errorf("disabling mount propagation: %w", err)
	}
	for i, tree := range private {
		if err := unix.MoveMount(tree, "", unix.AT_FDCWD, v.Private[i], unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return &os.PathError{Op: "move_mount", Path: v.Private[i], Err: err}
		}
	}
	if !joined {
		if err := v.enterEmpty(); err != nil {
			return fmt.Errorf("creating empty namespaces: %w", err)
		}
	}
	for i, path := range kernelMounts {
		for unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) == nil {
			continue
		}
		if err := unix.MoveMount(trees[i], "", unix.AT_FDCWD, path, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return fmt.Errorf("the workload needs a directory %s: %w", path, err)
		}
	}
	return mountVolumes(v.Volumes, volumes)
}

// cloneMounts returns detached copies of the mounts at some paths.
func cloneMounts(paths []string) (trees []int, err error) {
	for _, path := range paths {
		fd, err := unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
		if err != nil {
			closeAll(trees)
			return nil, &os.PathError{Op: "open_tree", Path: path, Err: err}
		}
		trees = append(trees, fd)
	}
	return trees, nil
}

func closeAll(fds []int) {
	for _, fd := range fds {
		unix.Close(fd)
	}
}

// join reports false if the process has exited.
func (v View) join() (bool, error) {
	if err := unix.Unshare(unix.CLONE_FS); err != nil {
		return false, err
	}
	pidfd, err := unix.PidfdOpen(v.PID, 0)
	if err == nil {
		defer unix.Close(pidfd)
		switch stat, err := (procfs.Process{PID: v.PID}).Stat(); {
		case errors.Is(err, procfs.ErrGone), errors.Is(err, os.ErrNotExist):
			return false, nil
		case err != nil || stat.StartTime != v.Start:
			return false, err
		}
		err = unix.Setns(pidfd, unix.CLONE_NEWNS|unix.CLONE_NEWNET|unix.CLONE_NEWIPC)
	}
	if errors.Is(err, unix.ESRCH) || errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	return err == nil, err
}

func (v View) enterEmpty() error {
	w := image.Workload{Namespaces: v.Namespaces}
	for name, flag := range map[string]int{"net": unix.CLONE_NEWNET, "ipc": unix.CLONE_NEWIPC} {
		if !w.Has(name) {
			continue
		}
		if err := unix.Unshare(flag); err != nil {
			return err
		}
	}
	if !w.Container() { // a unit's files are the host's
		return nil
	}
	const root = "/proc" // any directory will do
	if err := unix.Mount("tmpfs", root, "tmpfs", 0, ""); err != nil {
		return err
	}
	for _, path := range kernelMounts {
		if err := unix.Mkdir(root+path, 0o755); err != nil {
			return err
		}
	}
	return errors.Join(unix.Chroot(root), unix.Chdir("/"))
}
