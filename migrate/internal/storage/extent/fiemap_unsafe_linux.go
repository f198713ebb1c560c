package extent

import (
	"structs"
	"unsafe"

	"golang.org/x/sys/unix"
)

const fsIocFiemap = 0xc020660b // FS_IOC_FIEMAP, include/uapi/linux/fs.h

// fiemap is struct fiemap (include/uapi/linux/fiemap.h) with room for extents.
type fiemap struct {
	_                      structs.HostLayout
	start, length          uint64
	_, mapped, capacity, _ uint32
	extents                [64]struct {
		logical, _, length uint64
		_                  [4]uint64
	}
}

func mapExtents(fd int, r Range, found *Builder) error {
	for r.Start < r.End {
		m := fiemap{start: r.Start, length: r.End - r.Start}
		m.capacity = uint32(len(m.extents))
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), fsIocFiemap, uintptr(unsafe.Pointer(&m))); errno != 0 {
			return errno
		}
		for _, e := range m.extents[:m.mapped] {
			r.Start = e.logical + e.length
			found.Add(e.logical, r.Start)
		}
		if m.mapped < m.capacity {
			break
		}
	}
	return nil
}
