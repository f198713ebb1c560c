package writetrack

import "golang.org/x/sys/unix"

// Members of struct pt_regs.
const numberRegister = "orig_ax"

var argumentRegisters = [...]string{"di", "si", "dx", "r10", "r8", "r9"}

// descriptorArgument says which argument of a call is the file that it modifies.
var descriptorArgument = map[int32]int{
	unix.SYS_WRITE: 0, unix.SYS_WRITEV: 0, unix.SYS_PWRITE64: 0, unix.SYS_PWRITEV: 0, unix.SYS_PWRITEV2: 0,
	unix.SYS_SENDFILE: 0, unix.SYS_SPLICE: 2, unix.SYS_COPY_FILE_RANGE: 2,
	unix.SYS_FTRUNCATE: 0, unix.SYS_FALLOCATE: 0, unix.SYS_IOCTL: 0, unix.SYS_MMAP: 4,
}

// openFlagsArgument says which argument of a call has O_TRUNC. That of openat2 points to the flags.
var openFlagsArgument = map[int32]int{unix.SYS_OPEN: 1, unix.SYS_OPENAT: 2, unix.SYS_OPEN_BY_HANDLE_AT: 2, unix.SYS_OPENAT2: 2}

// alteringCalls can make more of an existing mapping writable, or free its pages.
// Their first two arguments are an address and a length.
var alteringCalls = []int32{unix.SYS_MPROTECT, unix.SYS_PKEY_MPROTECT, unix.SYS_MREMAP, unix.SYS_REMAP_FILE_PAGES, unix.SYS_MADVISE}

// unnotifiedCalls change an inode without an inotify event in its directory.
var unnotifiedCalls = []int32{unix.SYS_LINK, unix.SYS_LINKAT, sysFileSetattr}

// untracedCalls have the kernel write to files, at once or later, without a call that names them.
var untracedCalls = []int32{
	unix.SYS_IO_URING_SETUP, unix.SYS_IO_URING_REGISTER, unix.SYS_PROCESS_MADVISE,
	unix.SYS_MOUNT, unix.SYS_FSMOUNT, unix.SYS_ACCT, unix.SYS_QUOTACTL, unix.SYS_QUOTACTL_FD,
}

const (
	sysFileSetattr = 469 // arch/x86/entry/syscalls/syscall_64.tbl

	// lastReviewed is the highest call number that the tables above account for. The numbers of x32 calls are higher too.
	lastReviewed = sysFileSetattr

	// A thread is in a 32-bit call if this member of its task_struct has TS_COMPAT (arch/x86/include/asm/thread_info.h).
	statusMember = "thread_info.status"
	statusCompat = 0x2
)
