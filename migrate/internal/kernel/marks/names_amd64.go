package marks

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// names has the calls that mark the settings and that servers commonly make.
var names = map[uint64]string{
	unix.SYS_CLONE: "clone", unix.SYS_CLONE3: "clone3", unix.SYS_VFORK: "vfork", unix.SYS_EXECVE: "execve",
	unix.SYS_UNSHARE: "unshare", unix.SYS_SETNS: "setns", unix.SYS_CHROOT: "chroot", unix.SYS_SETSID: "setsid", unix.SYS_SETPGID: "setpgid",
	unix.SYS_IOCTL: "ioctl", unix.SYS_PRCTL: "prctl", unix.SYS_ARCH_PRCTL: "arch_prctl", unix.SYS_SECCOMP: "seccomp", unix.SYS_KEYCTL: "keyctl",
	unix.SYS_SETUID: "setuid", unix.SYS_SETREUID: "setreuid", unix.SYS_SETRESUID: "setresuid", unix.SYS_SETFSUID: "setfsuid",
	unix.SYS_SETGID: "setgid", unix.SYS_SETREGID: "setregid", unix.SYS_SETRESGID: "setresgid", unix.SYS_SETFSGID: "setfsgid",
	unix.SYS_SETGROUPS: "setgroups", unix.SYS_CAPSET: "capset",
	unix.SYS_SCHED_SETSCHEDULER: "sched_setscheduler", unix.SYS_SCHED_SETATTR: "sched_setattr", unix.SYS_SCHED_SETAFFINITY: "sched_setaffinity",
	unix.SYS_SETPRIORITY: "setpriority", unix.SYS_IOPRIO_SET: "ioprio_set", unix.SYS_MBIND: "mbind", unix.SYS_SET_MEMPOLICY: "set_mempolicy",
	unix.SYS_TIMER_CREATE: "timer_create", unix.SYS_SHMGET: "shmget", unix.SYS_SHMAT: "shmat", unix.SYS_SHMDT: "shmdt", unix.SYS_VMSPLICE: "vmsplice",
	unix.SYS_IO_SETUP: "io_setup", unix.SYS_IO_URING_SETUP: "io_uring_setup", unix.SYS_IO_URING_REGISTER: "io_uring_register",
	unix.SYS_PKEY_ALLOC: "pkey_alloc", unix.SYS_PKEY_MPROTECT: "pkey_mprotect", unix.SYS_MLOCKALL: "mlockall",
	callLimit: "a 32-bit or unknown system call",
}

func nameOf(number uint64) string {
	if name, ok := names[number]; ok {
		return name
	}
	return fmt.Sprint("system call ", number)
}
