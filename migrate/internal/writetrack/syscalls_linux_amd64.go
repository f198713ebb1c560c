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

// openFlagsArgument says which argument of a call has O_TRUNC; -1: assume that it is set.
var openFlagsArgument = map[int32]int{
	unix.SYS_OPEN: 1, unix.SYS_OPENAT: 2, unix.SYS_OPEN_BY_HANDLE_AT: 2, unix.SYS_CREAT: -1, unix.SYS_OPENAT2: -1,
}
