package task

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// readRobustList reads a thread's robust futex list from outside.
func readRobustList(t *image.Thread) error {
	_, _, errno := unix.Syscall(unix.SYS_GET_ROBUST_LIST, uintptr(t.TID), uintptr(unsafe.Pointer(&t.RobustList)), uintptr(unsafe.Pointer(&t.RobustLen)))
	if errno != 0 {
		return fmt.Errorf("reading the robust futex list: %w", errno)
	}
	return nil
}
