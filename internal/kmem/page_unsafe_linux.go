package kmem

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// addressOf is where memory of this process lies.
func addressOf(b []byte) uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(b)))) }

// vmsplice gives memory to a pipe, without a copy (vmsplice(2)).
func vmsplice(pipe int, b []byte) error {
	vector := unix.Iovec{Base: unsafe.SliceData(b)}
	vector.SetLen(len(b))
	_, err := unix.Vmsplice(pipe, []unix.Iovec{vector}, 0)
	return err
}
