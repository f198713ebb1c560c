package writetrack

import (
	"encoding/binary"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
)

// An event is a sequence of 64-bit words, built on the BPF stack at these
// offsets. The first two are the key of the map of watched files.
const (
	slotDevice int16 = -eventBytes + 8*iota
	slotInode
	slotNumber
	slotResult
	slotFlags     // of the open file
	slotSize      // before the call
	slotBefore    // file position
	slotAfter     // file position; until the call returns, the address of the struct file
	slotSeeks     // lseek calls on the open file during the call; until it returns, those before it
	slotTree      // for ioctl: nonzero if the caller belongs to the tree
	slotArguments // six words; for io_submit, the start of one struct iocb

	eventBytes = 8 * (10 + 6)
)

// From include/uapi/linux/aio_abi.h.
const (
	iocbOpcode     = 16 // offset of aio_lio_opcode
	iocbDescriptor = 20 // offset of aio_fildes
	iocbWrite      = 1  // IOCB_CMD_PWRITE
	iocbWritev     = 8  // IOCB_CMD_PWRITEV
)

type event []byte

func (e event) word(slot int16) uint64 { return binary.NativeEndian.Uint64(e[slot+eventBytes:]) }
func (e event) argument(n int) uint64  { return e.word(slotArguments + int16(8*n)) }

// rejected reports an error that a call returns only before it has modified anything.
func (e event) rejected() bool {
	const restart = unix.Errno(512) // ERESTARTSYS, include/linux/errno.h
	switch unix.Errno(-e.word(slotResult)) {
	case unix.EAGAIN, unix.EBADF, unix.EFBIG, unix.EINTR, unix.EINVAL, unix.EOPNOTSUPP, unix.EPERM, unix.ESPIPE, unix.EXDEV, restart:
		return true
	default:
		return false
	}
}

func (c *Changes) note(e event) {
	switch number, key := int32(e.word(slotNumber)), (Key{e.word(slotDevice), e.word(slotInode)}); {
	case number == unix.SYS_TRUNCATE:
		c.Truncated = extent.Union(c.Truncated, extent.Of(e.argument(1), extent.Max))
	case slices.Contains(alteringCalls, number):
		c.Altered.Add(e.argument(0), e.argument(0)+min(max(e.argument(1), 1), extent.Max)) // mremap duplicates a mapping of length 0
	case number == unix.SYS_IOCTL:
		c.noteIoctl(key, e)
	default:
		c.file(key).note(e)
	}
}

func (c *Changes) file(key Key) *Change {
	if c.Files[key] == nil {
		c.Files[key] = new(Change)
	}
	return c.Files[key]
}

func (c *Change) note(e event) {
	const atPosition = ^uint64(0)
	switch number := e.word(slotNumber); number {
	case unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_SENDFILE:
		c.noteWrite(e, atPosition, 0)
	case unix.SYS_PWRITE64, unix.SYS_PWRITEV:
		c.noteWrite(e, e.argument(3), 0)
	case unix.SYS_PWRITEV2:
		c.noteWrite(e, e.argument(3), e.argument(5))
	case unix.SYS_SPLICE, unix.SYS_COPY_FILE_RANGE:
		if c.noteWrite(e, atPosition, 0); e.argument(3) != 0 { // the offset is in the caller's memory
			c.reshape(0, extent.Max)
		}
	case unix.SYS_FTRUNCATE:
		c.reshape(e.argument(1), extent.Max)
	case unix.SYS_FALLOCATE:
		if c.reshape(e.argument(2), e.argument(2)+e.argument(3)); e.argument(1)&(unix.FALLOC_FL_COLLAPSE_RANGE|unix.FALLOC_FL_INSERT_RANGE) != 0 {
			c.reshape(e.argument(2), extent.Max)
		}
	case unix.SYS_MMAP:
		c.Mapped.Add(e.argument(5), e.argument(5)+e.argument(1))
		c.Addresses.Add(e.word(slotResult), e.word(slotResult)+e.argument(1))
	case unix.SYS_IO_SUBMIT:
		flags, opcode, length, offset := e.argument(1)>>32, uint16(e.argument(2)), e.argument(4), e.argument(5)
		if opcode == iocbWritev { // the lengths are in the caller's memory
			length = extent.Max
		}
		if c.Submitted.Add(offset, offset+length); e.appends(flags) {
			c.Submitted.Add(e.word(slotSize), extent.Max)
		}
	default: // opened with O_TRUNC
		c.reshape(0, extent.Max)
	}
}

func (e event) appends(flags uint64) bool {
	return e.word(slotFlags)&unix.O_APPEND != 0 || flags&unix.RWF_APPEND != 0
}

// noteWrite notes a write at an offset, or at the file position if that is negative.
func (c *Change) noteWrite(e event, offset, flags uint64) {
	n := e.word(slotResult)
	if int64(n) < 0 && !e.rejected() { // it may have failed halfway
		c.reshape(0, extent.Max)
	}
	if int64(n) <= 0 {
		return
	}
	before, after := e.word(slotBefore), e.word(slotAfter)
	if e.appends(flags) {
		before = e.word(slotSize)
		c.Written.Add(before, extent.Max)
	}
	switch {
	case int64(offset) >= 0:
		c.Written.Add(offset, offset+n)
	case e.word(slotSeeks) != 0 && !e.appends(flags):
		c.Written.Add(0, extent.Max)
	default: // reads and writes of other threads may have advanced the position during the call
		c.Written.Add(min(before, after-min(after, n)), max(before+n, after))
	}
}

func (c *Change) reshape(start, end uint64) {
	c.Written.Add(start, end)
	c.Reshaped = true
}
