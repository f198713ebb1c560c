package sandbox

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

// InNetwork calls f on a thread in the network namespace of a process.
func InNetwork(pid int, f func() error) error {
	namespace, err := os.Open(procfs.Process{PID: pid}.Path("ns/net"))
	if err != nil {
		return err
	}
	defer namespace.Close()
	return osthread.Do(func() error {
		if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			return os.NewSyscallError("setns", err)
		}
		return f()
	})
}

// A Location identifies a directory whatever its mount point is.
type Location struct {
	Major, Minor int
	Path         string // within its file system
	FSType       string
}

// Contains reports whether another location is the same or lies below it.
func (l Location) Contains(other Location) bool {
	return l.Major == other.Major && l.Minor == other.Minor && Below(strings.TrimSuffix(l.Path, "/"), other.Path)
}

// Locate finds a directory of the host.
func Locate(dir string) (l Location, err error) {
	dir, err1 := filepath.EvalSymlinks(dir)
	mounts, err2 := procfs.Mounts()
	if err := errors.Join(err1, err2); err != nil {
		return l, err
	}
	longest := 0
	for _, m := range mounts {
		if at := strings.TrimSuffix(m.Mountpoint, "/"); len(at) >= longest && Below(at, dir) {
			longest, l = len(at), Location{int(m.Major), int(m.Minor), filepath.Join(m.Root, dir[len(at):]), m.FSType}
		}
	}
	return l, nil
}

// ProcessesIn lists the processes in a cgroup and in those below it.
func ProcessesIn(cgroup string) (all []int, err error) {
	err = filepath.WalkDir(cgroup, func(dir string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() {
			var pids []int
			pids, err = freezer.At(dir).Processes()
			all = append(all, pids...)
		}
		return procfs.UnlessGone(err)
	})
	return all, err
}
