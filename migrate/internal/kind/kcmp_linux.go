package kind

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// Kinds of kcmp(2).
const (
	kcmpFile    = 0
	KcmpVM      = 1
	KcmpFiles   = 2
	KcmpFS      = 3
	KcmpSighand = 4
)

// Living is the thread that has the resources of a process.
func Living(pid int) int { return procfs.Process{PID: pid}.Living() }

// CompareFiles is kcmp for descriptors of two processes. There are too many to ask for their threads each time.
func CompareFiles(pid1, pid2, fd1, fd2 int) (int, error) {
	order, err := Kcmp(pid1, pid2, kcmpFile, fd1, fd2)
	if errors.Is(err, unix.EBADF) {
		return Kcmp(Living(pid1), Living(pid2), kcmpFile, fd1, fd2)
	}
	return order, err
}

// Kcmp compares a resource of two threads: 0 says that it is the same one,
// 1 and 2 that the first is less or greater in an order of the kernel's.
func Kcmp(pid1, pid2, kind, idx1, idx2 int) (int, error) {
	order, _, errno := unix.Syscall6(unix.SYS_KCMP, uintptr(pid1), uintptr(pid2), uintptr(kind), uintptr(idx1), uintptr(idx2), 0)
	if errno != 0 {
		return 0, errno
	}
	return int(order), nil
}
