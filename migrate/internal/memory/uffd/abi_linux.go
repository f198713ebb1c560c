package uffd

import "structs"

// From include/uapi/linux/userfaultfd.h.
const (
	uffdioAPI        = 0xc018aa3f
	uffdioRegister   = 0xc020aa00
	uffdioUnregister = 0x8010aa01
	uffdioWake       = 0x8010aa02
	uffdioCopy       = 0xc028aa03
	uffdioZeropage   = 0xc020aa04
	uffdioContinue   = 0xc020aa07

	uffdAPI             = 0xaa
	registerModeMissing = 1 << 0

	// DeviceNew is the ioctl of /dev/userfaultfd that creates a userfaultfd.
	DeviceNew = 0xaa00
)

// Features are UFFD_FEATURE_* flags.
type Features uint64

const (
	// Events reports fork, mremap, madvise and munmap, and makes their callers wait for the reader.
	Events Features = 1<<1 | 1<<2 | 1<<3 | 1<<6
	// NoWait fails accesses to missing pages instead of reporting them (UFFD_FEATURE_SIGBUS).
	NoWait Features = 1 << 7
)

// Kinds of a [Message].
const (
	EventFault  = 0x12 // Args[1] is the address
	EventFork   = 0x13 // the low half of Args[0] is the child's userfaultfd, in the reader's table
	EventRemap  = 0x14 // from, to, length
	EventRemove = 0x15 // start, end
	EventUnmap  = 0x16 // start, end
)

// MessageBytes is the size of struct uffd_msg.
const MessageBytes = 32

// args holds struct uffdio_api, uffdio_range, uffdio_register, uffdio_copy or
// uffdio_zeropage, all of whose fields have 64 bits.
type args struct {
	_     structs.HostLayout
	words [5]uint64
}
