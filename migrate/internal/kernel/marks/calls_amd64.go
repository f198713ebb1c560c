package marks

import (
	"maps"
	"slices"

	"golang.org/x/sys/unix"
)

// harmless lists the calls that leave the settings and the mappings of a process alone, or change only what a
// kstate.Snapshot shows by value. Descriptors, the file system, sockets and IPC objects do not
// count: every freeze reads them. Each entry needs a case in TestHarmlessCalls.
//
// The calls that are left out create timers, rings or IPC objects; set credentials, scheduling or namespaces;
// reach memory around its page tables; use message queues; or are obsolete, recent or administrative.
var harmless = []int{
	// Data. A write to a file in /proc can change settings, all of which are in the snapshot.
	unix.SYS_READ, unix.SYS_WRITE, unix.SYS_PREAD64, unix.SYS_PWRITE64, unix.SYS_READV, unix.SYS_WRITEV,
	unix.SYS_PREADV, unix.SYS_PWRITEV, unix.SYS_PREADV2, unix.SYS_PWRITEV2, unix.SYS_SENDFILE, unix.SYS_SPLICE, unix.SYS_LSEEK,
	unix.SYS_SENDTO, unix.SYS_RECVFROM, unix.SYS_SENDMSG, unix.SYS_RECVMSG, unix.SYS_SENDMMSG, unix.SYS_RECVMMSG,

	// Waiting. The snapshot has the restart block and says whether there are children.
	unix.SYS_POLL, unix.SYS_PPOLL, unix.SYS_SELECT, unix.SYS_PSELECT6, unix.SYS_EPOLL_WAIT, unix.SYS_EPOLL_PWAIT, unix.SYS_EPOLL_PWAIT2,
	unix.SYS_FUTEX, unix.SYS_NANOSLEEP, unix.SYS_CLOCK_NANOSLEEP, unix.SYS_RESTART_SYSCALL, unix.SYS_PAUSE, unix.SYS_SCHED_YIELD,
	unix.SYS_WAIT4, unix.SYS_WAITID, unix.SYS_SEMOP, unix.SYS_SEMTIMEDOP, unix.SYS_MEMBARRIER,

	// Signals. The snapshot has the masks, what is pending, and the interval timers.
	unix.SYS_RT_SIGPROCMASK, unix.SYS_RT_SIGSUSPEND, unix.SYS_RT_SIGTIMEDWAIT, unix.SYS_KILL, unix.SYS_TGKILL,
	unix.SYS_SETITIMER, unix.SYS_ALARM, unix.SYS_TKILL, unix.SYS_PIDFD_SEND_SIGNAL,

	// Settings that the snapshot has. Programs often only read them, or change them back.
	unix.SYS_RT_SIGACTION, unix.SYS_PRLIMIT64, unix.SYS_CHDIR, unix.SYS_FCHDIR, unix.SYS_UMASK,

	// Registrations of a thread, which the snapshot also has.
	unix.SYS_RSEQ, unix.SYS_SET_ROBUST_LIST, unix.SYS_SIGALTSTACK,

	// Queries.
	unix.SYS_GETPID, unix.SYS_GETTID, unix.SYS_GETPPID, unix.SYS_GETUID, unix.SYS_GETEUID, unix.SYS_GETGID, unix.SYS_GETEGID,
	unix.SYS_GETRUSAGE, unix.SYS_TIMES, unix.SYS_SYSINFO, unix.SYS_UNAME, unix.SYS_GETCPU, unix.SYS_SCHED_GETAFFINITY,
	unix.SYS_CLOCK_GETTIME, unix.SYS_GETTIMEOFDAY, unix.SYS_TIME, unix.SYS_GETRANDOM, unix.SYS_GETCWD,
	unix.SYS_GETPGRP, unix.SYS_GETPGID, unix.SYS_GETSID, unix.SYS_GETGROUPS, unix.SYS_GETRESUID, unix.SYS_GETRESGID, unix.SYS_CAPGET,
	unix.SYS_GETRLIMIT, unix.SYS_GETPRIORITY, unix.SYS_IOPRIO_GET, unix.SYS_SCHED_GETPARAM, unix.SYS_SCHED_GETSCHEDULER,
	unix.SYS_SCHED_GETATTR, unix.SYS_SCHED_GET_PRIORITY_MAX, unix.SYS_SCHED_GET_PRIORITY_MIN, unix.SYS_CLOCK_GETRES, unix.SYS_GETITIMER,
	unix.SYS_RT_SIGPENDING, unix.SYS_MINCORE,

	// Files. Opening a terminal can make it the controlling one, which the snapshot shows.
	unix.SYS_OPEN, unix.SYS_OPENAT, unix.SYS_STAT, unix.SYS_FSTAT, unix.SYS_LSTAT, unix.SYS_NEWFSTATAT, unix.SYS_STATX,
	unix.SYS_STATFS, unix.SYS_FSTATFS, unix.SYS_ACCESS, unix.SYS_FACCESSAT, unix.SYS_FACCESSAT2, unix.SYS_READLINK, unix.SYS_READLINKAT,
	unix.SYS_GETDENTS64, unix.SYS_FSYNC, unix.SYS_FDATASYNC, unix.SYS_SYNC_FILE_RANGE, unix.SYS_FADVISE64,
	unix.SYS_FTRUNCATE, unix.SYS_FALLOCATE, unix.SYS_RENAME, unix.SYS_RENAMEAT, unix.SYS_UNLINK, unix.SYS_UNLINKAT,
	unix.SYS_CREAT, unix.SYS_OPENAT2, unix.SYS_GETDENTS, unix.SYS_TRUNCATE, unix.SYS_READAHEAD, unix.SYS_SYNCFS, unix.SYS_MSYNC,
	unix.SYS_COPY_FILE_RANGE, unix.SYS_TEE, unix.SYS_MKDIR, unix.SYS_MKDIRAT, unix.SYS_RMDIR, unix.SYS_MKNODAT, unix.SYS_LINK,
	unix.SYS_LINKAT, unix.SYS_SYMLINK, unix.SYS_SYMLINKAT, unix.SYS_RENAMEAT2, unix.SYS_CHMOD, unix.SYS_FCHMOD, unix.SYS_FCHMODAT,
	unix.SYS_CHOWN, unix.SYS_LCHOWN, unix.SYS_FCHOWN, unix.SYS_FCHOWNAT, unix.SYS_UTIME, unix.SYS_UTIMES, unix.SYS_UTIMENSAT,
	unix.SYS_GETXATTR, unix.SYS_LISTXATTR, unix.SYS_SETXATTR, unix.SYS_REMOVEXATTR, unix.SYS_LGETXATTR, unix.SYS_LLISTXATTR,
	unix.SYS_LSETXATTR, unix.SYS_LREMOVEXATTR, unix.SYS_FGETXATTR, unix.SYS_FLISTXATTR, unix.SYS_FSETXATTR, unix.SYS_FREMOVEXATTR,

	// Descriptors, sockets and semaphores.
	unix.SYS_CLOSE, unix.SYS_DUP, unix.SYS_DUP2, unix.SYS_DUP3, unix.SYS_FCNTL, unix.SYS_FLOCK, unix.SYS_PIPE2, unix.SYS_EVENTFD2,
	unix.SYS_EPOLL_CREATE1, unix.SYS_EPOLL_CTL, unix.SYS_TIMERFD_SETTIME,
	unix.SYS_SOCKET, unix.SYS_SOCKETPAIR, unix.SYS_BIND, unix.SYS_CONNECT, unix.SYS_ACCEPT, unix.SYS_ACCEPT4, unix.SYS_SHUTDOWN,
	unix.SYS_GETSOCKNAME, unix.SYS_GETPEERNAME, unix.SYS_GETSOCKOPT, unix.SYS_SETSOCKOPT,
	unix.SYS_PIPE, unix.SYS_EVENTFD, unix.SYS_EPOLL_CREATE, unix.SYS_TIMERFD_CREATE, unix.SYS_TIMERFD_GETTIME, unix.SYS_SIGNALFD4,
	unix.SYS_MEMFD_CREATE, unix.SYS_PIDFD_OPEN, unix.SYS_INOTIFY_INIT1, unix.SYS_INOTIFY_ADD_WATCH, unix.SYS_INOTIFY_RM_WATCH,
	unix.SYS_LISTEN, unix.SYS_SEMCTL,
}

// memoryCalls change the address space and nothing else.
var memoryCalls = map[int]Kinds{
	unix.SYS_MMAP:     1 << Mappings,
	unix.SYS_MUNMAP:   1 << Mappings,
	unix.SYS_MPROTECT: 1 << Mappings,
	unix.SYS_BRK:      1 << Mappings,
	unix.SYS_MLOCK:    1 << Mappings,
	unix.SYS_MUNLOCK:  1 << Mappings,
	unix.SYS_MREMAP:   anyMemory,
	unix.SYS_MADVISE:  anyMemory,
	unix.SYS_FORK:     anyMemory,

	// A ring's operations are those of harmless calls, and madvise. The freeze checks that none is still in flight.
	unix.SYS_IO_URING_ENTER: anyMemory,
}

// A variant is a call whose effect depends on one argument. It takes precedence over the lists above.
type variant struct {
	call        int
	register    string // of struct pt_regs; after "*", the word that it points to
	mask, value uint32
	kinds       Kinds
}

var variants = []variant{
	// The snapshot lists the threads. A child that shares a table could change it, and its calls are not counted.
	{unix.SYS_CLONE, "di", cloneThread, cloneThread, 0},
	{unix.SYS_CLONE, "di", cloneThread, 0, anyMemory},
	{unix.SYS_CLONE3, "ax", ^uint32(0), 0, 0}, // the return in a new thread; that in its creator decides
	{unix.SYS_CLONE3, "*di", cloneThread, cloneThread, 0},
	{unix.SYS_MMAP, "r10", unix.MAP_SHARED, unix.MAP_SHARED, 1<<Mappings | 1<<Aliases},
	{unix.SYS_MADVISE, "dx", ^uint32(0), unix.MADV_DONTNEED, 1 << Discards},
	{unix.SYS_MADVISE, "dx", ^uint32(0), unix.MADV_FREE, 1 << Discards},
	{unix.SYS_PRCTL, "di", ^uint32(0), unix.PR_SET_VMA, 1 << Mappings},
	{unix.SYS_PRCTL, "di", ^uint32(0), unix.PR_GET_NAME, 0},
	{unix.SYS_PRCTL, "di", ^uint32(0), unix.PR_SET_NAME, 0},
	{unix.SYS_IOCTL, "si", ^uint32(0), unix.TIOCINQ, 0}, // FIONREAD
	{unix.SYS_IOCTL, "si", ^uint32(0), fionbio, 0},
	{unix.SYS_IOCTL, "si", ^uint32(0), unix.TCGETS, 0},
	{unix.SYS_IOCTL, "si", ^uint32(0), unix.TCGETS2, 0},
	{unix.SYS_IOCTL, "si", ^uint32(0), unix.TIOCGWINSZ, 0},
	{unix.SYS_IOCTL, "si", ^uint32(0), unix.TIOCOUTQ, 0},
	{unix.SYS_IOCTL, "si", ^uint32(0), fioclex, 0},
	{unix.SYS_IOCTL, "si", ^uint32(0), fionclex, 0},
}

const (
	anyMemory   = 1<<Mappings | 1<<Aliases | 1<<Discards
	cloneThread = unix.CLONE_THREAD | unix.CLONE_VM | unix.CLONE_SIGHAND | unix.CLONE_FILES | unix.CLONE_FS | unix.CLONE_SYSVSEM

	fionbio, fionclex, fioclex = 0x5421, 0x5450, 0x5451 // include/uapi/asm-generic/ioctls.h

	// callLimit is above all numbers on the lists, and below those of the x32 ABI.
	callLimit = 512
	// statusCompat is TS_COMPAT (arch/x86/include/asm/thread_info.h): the number is one of the i386 ABI.
	statusCompat = 2
)

// Listed returns the numbers of all calls that do not always mark everything.
func Listed() []int {
	all := slices.AppendSeq(slices.Clone(harmless), maps.Keys(memoryCalls))
	for _, v := range variants {
		all = append(all, v.call)
	}
	slices.Sort(all)
	return slices.Compact(all)
}
