package anon

import (
	"errors"
	"fmt"
	"structs"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

const kcmpEpollTFD = 7

// epollSlot is struct kcmp_epoll_slot (include/uapi/linux/kcmp.h).
type epollSlot struct {
	_      structs.HostLayout
	epoll  uint32
	number uint32
	offset uint32
}

// compareWatched orders, as kind.CompareFiles does, a process's fd and what an epoll set watches under
// number; of several under one number, the one at occurrence.
func compareWatched(pid, fd int, epoll *kind.OpenFile, number, occurrence int) (int, error) {
	slot := epollSlot{epoll: uint32(epoll.FD), number: uint32(number), offset: uint32(occurrence)}
	compare := func(tid, watcher int) (uintptr, unix.Errno) {
		order, _, errno := unix.Syscall6(unix.SYS_KCMP, uintptr(tid), uintptr(watcher), kcmpEpollTFD, uintptr(fd), uintptr(unsafe.Pointer(&slot)), 0)
		return order, errno
	}
	order, errno := compare(pid, epoll.PID)
	if errno == unix.EBADF { // as for CompareFiles
		order, errno = compare(kind.Living(pid), kind.Living(epoll.PID))
	}
	if errors.Is(errno, unix.ENOENT) {
		return -1, nil
	}
	if errno != 0 {
		return 0, fmt.Errorf("comparing descriptor %d with the file that %v (epoll) watches as %d: %w", fd, epoll, number, errno)
	}
	return [...]int{0, -1, 1}[order], nil
}
