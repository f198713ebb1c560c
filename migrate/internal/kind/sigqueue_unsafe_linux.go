package kind

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// QueueSignal sends a signal with its siginfo_t to the process of a thread (rt_sigqueueinfo(2)).
func QueueSignal(tid int, signal unix.Signal, info *[128]byte) error {
	if _, _, errno := unix.Syscall(unix.SYS_RT_SIGQUEUEINFO, uintptr(tid), uintptr(signal), uintptr(unsafe.Pointer(info))); errno != 0 {
		return errno
	}
	return nil
}
