package resource

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// Kinds of kcmp(2).
const (
	kcmpFile    = 0
	kcmpVM      = 1
	kcmpFiles   = 2
	kcmpFS      = 3
	kcmpSighand = 4
)

// living is the thread that has the resources of a process.
func living(pid int) int { return procfs.Process{PID: pid}.Living() }

// compareFiles is kcmp for descriptors of two processes. There are too many to ask for their threads each time.
func compareFiles(pid1, pid2, fd1, fd2 int) (int, error) {
	order, err := kcmp(pid1, pid2, kcmpFile, fd1, fd2)
	if errors.Is(err, unix.EBADF) {
		return kcmp(living(pid1), living(pid2), kcmpFile, fd1, fd2)
	}
	return order, err
}

// kcmp compares a resource of two threads: 0 says that it is the same one,
// 1 and 2 that the first is less or greater in an order of the kernel's.
func kcmp(pid1, pid2, kind, idx1, idx2 int) (int, error) {
	order, _, errno := unix.Syscall6(unix.SYS_KCMP, uintptr(pid1), uintptr(pid2), uintptr(kind), uintptr(idx1), uintptr(idx2), 0)
	if errno != 0 {
		return 0, errno
	}
	return int(order), nil
}
