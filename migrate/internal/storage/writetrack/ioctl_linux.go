package writetrack

import (
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
)

// From include/uapi/linux/{fs,loop}.h, include/uapi/asm-generic/ioctls.h and fs/xfs/libxfs/xfs_fs.h.
const (
	ioctlTypeMask = 0xff00
	ioctlTerminal = 'T' << 8 // also FIONREAD, FIONBIO and FIOCLEX
	ioctlLoop     = 'L' << 8

	fibmap           = 1
	figetbsz         = 2
	fsIocFiemap      = 0xc020660b
	fsIocGetversion  = 0x80087601
	fsIocFsgetxattr  = 0x801c581f
	fsIocFssetxattr  = 0x401c5820
	xfsIocDioinfo    = 0x800c581e
	xfsIocFsgeometry = 0x8100587e
)

// noteIoctl notes an ioctl on a regular file or a directory.
func (c *Changes) noteIoctl(key Key, e event) {
	request := uint32(e.argument(1))
	if request&ioctlTypeMask == ioctlTerminal || e.rejected() {
		return
	}
	switch request {
	case fibmap, figetbsz, fsIocFiemap, fsIocGetversion, fsIocFsgetxattr, unix.FS_IOC_GETFLAGS, xfsIocDioinfo, xfsIocFsgeometry, unix.FIDEDUPERANGE:
	case unix.FS_IOC_SETFLAGS, fsIocFssetxattr:
		c.Unnotified = true
	case unix.FICLONE, unix.FICLONERANGE:
		c.file(key).reshape(0, extent.Max)
	default: // its argument may name a second file, as that of EXT4_IOC_MOVE_EXT does
		if c.file(key).reshape(0, extent.Max); e.word(slotTree) != 0 {
			c.Devices[key.Device] = true
		}
	}
}
