package kstate

import "time"

// A Snapshot is one process as a single BPF pass reads it.
type Snapshot struct {
	// KernelPID is the process's ID in the initial PID namespace.
	KernelPID uint32
	// Settings holds every setting that can change without a system call of the process that is made for
	// this purpose: through another process, a file in /proc, or the delivery of a signal. It is opaque,
	// and equal in two snapshots if these settings are. ThreadSettings joins the Settings of all threads.
	Settings, ThreadSettings string
	Space                    SpaceStamp

	// Tables are the addresses of what clone(2) can share: the memory, descriptors, directories and signal handlers.
	Tables [4]uint64

	Brk            uint64
	Umask          int
	Root, Cwd, Exe PathID

	// Complete says that no thread is missing. The pass can end early at a thread that exits.
	Complete bool
	// Pending says that a signal is queued for the process or one of its threads.
	Pending bool
	// HasChildren says that some thread has a child, which may be a zombie.
	HasChildren bool
	// Unusual names a state that the snapshot does not describe in full, or is empty.
	Unusual string
	// UsesRing says that some thread uses io_uring, whose requests are not system calls.
	UsesRing bool

	RealTimer RealTimer
	Threads   map[int]*ThreadState // by ID
	Facts     map[int]Thread       // likewise
}

// A SpaceStamp changes when the stack grows. Since Linux 6.4 it also changes with any other mapping.
type SpaceStamp [6]uint64

// A PathID identifies a mount and a directory entry. It is comparable only among processes that are stopped together.
type PathID [2]uint64

// A RealTimer is the state of ITIMER_REAL.
type RealTimer struct {
	Armed    bool
	Expires  time.Time // also of a timer that has expired; far in the past if there was none
	Interval time.Duration
}

// A ThreadState is the part of a thread that changes as it runs. The fields from Registers on mean nothing unless Parked is set.
type ThreadState struct {
	// Parked says that the thread is frozen or in a ptrace stop, and has left its CPU, which saves its registers.
	Parked, Traced bool
	Switches       uint64 // as in Sleep

	// Settings identifies the thread, and is otherwise like a Snapshot's.
	Settings []byte
	// Scheduling is opaque, and equal for threads of a snapshot that have the same policy, priorities and affinity.
	Scheduling []byte

	Registers  [27]uint64 // struct user_regs_struct
	XSave      []byte     // in the kernel's format, which may be compacted
	PKRU       uint32
	SignalMask uint64 // that holds after the current system call

	RobustList, Rseq         uint64
	RseqBytes, RseqSignature uint32

	// The deadlines that the restart block has if the thread was interrupted in nanosleep, futex or poll. The
	// block is a union, so the caller must know the call. They are zero for another clock or no timeout.
	SleepEnds, FutexEnds, PollEnds time.Time
}
