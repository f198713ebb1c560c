package kind

import (
	"structs"
	"unsafe"

	"golang.org/x/sys/unix"
)

// OwnerABI is struct f_owner_ex (include/uapi/asm-generic/fcntl.h).
type OwnerABI struct {
	_    structs.HostLayout
	Type int32
	ID   int32
}

// FcntlOf makes a call of fcntl(2) whose argument points to v.
func FcntlOf[T any](fd, command int, v *T) error {
	if _, _, errno := unix.Syscall(unix.SYS_FCNTL, uintptr(fd), uintptr(command), uintptr(unsafe.Pointer(v))); errno != 0 {
		return errno
	}
	return nil
}

// IoctlSet makes an ioctl whose argument points to v.
func IoctlSet[T any](fd int, request uintptr, v *T) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(v))); errno != 0 {
		return errno
	}
	return nil
}

// HasFilter reports whether a socket has a filter, of classic BPF or, which cannot
// be read, of another kind (sk_get_filter, net/core/filter.c).
func HasFilter(fd int) (bool, error) {
	var instructions uint32 // 0 in: only their number is asked for
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, 0, uintptr(unsafe.Pointer(&instructions)), 0)
	switch errno {
	case 0:
		return instructions > 0, nil
	case unix.EACCES:
		return true, nil
	}
	return false, errno
}
