package image

import "slices"

// A Process is one process of the tree.
type Process struct {
	PID         int          `cbor:"pid"`
	PPID        int          `cbor:"ppid"`
	PGID        int          `cbor:"pgid"` // at the destination, as SID
	SID         int          `cbor:"sid"`
	TTY         int          `cbor:"tty"`         // the device of its controlling terminal; 0: none
	ExitSignal  int          `cbor:"exit_signal"` // that its parent gets when it ends
	Shares      Shares       `cbor:"shares,omitempty"`
	Ended       []Ended      `cbor:"ended"` // children
	Memory      Memory       `cbor:"memory"`
	Descriptors []Descriptor `cbor:"descriptors"` // by number
	Locks       []Lock       `cbor:"locks"`       // POSIX record locks, which belong to the process
	Root        string       `cbor:"root"`
	Cwd         string       `cbor:"cwd"`
	CwdRemoved  *Removed     `cbor:"cwd_removed,omitempty"` // Cwd is where it was
	Umask       int          `cbor:"umask"`

	Actions        []SignalAction  `cbor:"actions"`
	Pending        [][]byte        `cbor:"pending"` // struct siginfo of signals for the process
	JobStopped     bool            `cbor:"job_stopped"`
	StopSignal     int             `cbor:"stop_signal,omitempty"` // that stopped it; 0: SIGSTOP
	IntervalTimers []IntervalTimer `cbor:"interval_timers"`       // ITIMER_REAL, _VIRTUAL, _PROF
	Timers         []Timer         `cbor:"timers"`

	Limits         []Limit  `cbor:"limits"` // by RLIMIT_ number
	Login          uint32   `cbor:"login"`  // for the audit log; NoLogin: nobody's
	OOMScoreAdj    int      `cbor:"oom_score_adj"`
	CoredumpFilter uint64   `cbor:"coredump_filter"`
	XFeatures      uint64   `cbor:"xfeatures,omitempty"` // vector state that it has asked for, as a bit string
	Switches       []Switch `cbor:"switches"`            // prctl(2) settings of the process
	Membarrier     uint64   `cbor:"membarrier"`          // registered commands (membarrier(2))

	EmptyNamespaces []EmptyNamespace `cbor:"empty_namespaces,omitempty"`
	// Beside is set for an orphan in a unit that migrates with another. It is the root of that unit.
	Beside int `cbor:"beside,omitempty"`
	// ClockSkew is how far its clocks are ahead of the image's. Only a unit that migrates with another can have one.
	ClockSkew *Clocks `cbor:"clock_skew,omitempty"`

	// SharedFilters is not used any more: older checkpoints have it.
	SharedFilters bool          `cbor:"shared_filters"`
	Threads       []Thread      `cbor:"threads"`          // the leader first, unless it has exited
	Leader        *ExitedLeader `cbor:"leader,omitempty"` // nil: it has not
}

// An EmptyNamespace is a network or IPC namespace without content. The processes that share one have the same ID.
type EmptyNamespace struct {
	Kind string `cbor:"kind"` // as in /proc/PID/ns
	ID   uint64 `cbor:"id"`
}

// An ExitedLeader is what is left of a first thread that others have outlived. It names the process, and says who may send it signals.
type ExitedLeader struct {
	Name string    `cbor:"name"`
	UIDs [3]uint32 `cbor:"uids"` // real, effective, saved
	GIDs [3]uint32 `cbor:"gids"`
}

// ThreadIDs are all ids that the process takes up, its own first.
func (p *Process) ThreadIDs() (tids []int) {
	if p.Leader != nil {
		tids = append(tids, p.PID)
	}
	for i := range p.Threads {
		tids = append(tids, p.Threads[i].TID)
	}
	return tids
}

// Shares is what a process has in common with its parent, as flags of clone(2).
type Shares uint64

const (
	SharesMemory      Shares = 0x100 // CLONE_VM: it has no space, and no mappings
	SharesDirectories Shares = 0x200 // CLONE_FS
	SharesFiles       Shares = 0x400 // CLONE_FILES
	SharesHandlers    Shares = 0x800 // CLONE_SIGHAND
)

// Memory reports SharesMemory.
func (s Shares) Memory() bool { return s&SharesMemory != 0 }

// NoLogin is what the kernel says of processes that no login has started.
const NoLogin = 1<<32 - 1

// Ended is a process whose parent has not asked for its status yet (wait(2)).
type Ended struct {
	PID    int    `cbor:"pid"`
	PGID   int    `cbor:"pgid"`
	SID    int    `cbor:"sid"`
	UID    uint32 `cbor:"uid"`
	Name   string `cbor:"name,omitempty"`
	Status int    `cbor:"status"` // as wait(2) tells it
}

// Gone lists the ids of processes that have ended and of which something is left: their status, or the process group or
// session that they have led.
func (m *Image) Gone() []int {
	var all []int
	there := make(map[int]bool)
	for i := range m.Processes {
		p := &m.Processes[i]
		there[p.PID] = true
		all = append(all, p.PGID, p.SID)
		for _, e := range p.Ended {
			all = append(all, e.PID, e.PGID, e.SID)
		}
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(id int) bool { return there[id] })
}

// A Switch is one setting of prctl(2) that is read and set by number.
type Switch struct {
	Name  string `cbor:"name"`
	Value uint64 `cbor:"value"`
}

// Limit is one resource limit (getrlimit(2)).
type Limit struct {
	Soft uint64 `cbor:"soft"`
	Hard uint64 `cbor:"hard"`
}

// SignalAction is struct kernel_sigaction of a signal that has one.
type SignalAction struct {
	Signal   int    `cbor:"signal"`
	Handler  uint64 `cbor:"handler"`
	Flags    uint64 `cbor:"flags"`
	Restorer uint64 `cbor:"restorer"`
	Mask     uint64 `cbor:"mask"`
}

// IntervalTimer is what getitimer(2) returned, in nanoseconds.
type IntervalTimer struct {
	Which    int   `cbor:"which"`
	Value    int64 `cbor:"value"`
	Interval int64 `cbor:"interval"`
}

// A Timer is a POSIX timer (timer_create(2)); times are nanoseconds.
type Timer struct {
	ID       int    `cbor:"id"`
	Clock    int    `cbor:"clock"`
	Notify   int    `cbor:"notify"` // SIGEV_*
	Signal   int    `cbor:"signal"`
	SigVal   uint64 `cbor:"sigval"`
	Thread   int    `cbor:"thread"` // with SIGEV_THREAD_ID
	Value    int64  `cbor:"value"`  // until it expires; 0: disarmed
	Interval int64  `cbor:"interval"`
}

// A Thread is one thread of a process.
type Thread struct {
	TID       int    `cbor:"tid"`
	Name      string `cbor:"name"`
	Registers []byte `cbor:"registers"` // struct user_regs_struct
	XState    []byte `cbor:"xstate"`
	// Call is the interrupted system call, if there is one.
	Call *SystemCall `cbor:"call,omitempty"`

	SignalMask uint64   `cbor:"signal_mask"`
	Pending    [][]byte `cbor:"pending"`
	AltStack   AltStack `cbor:"alt_stack"`

	ClearTID   uint64       `cbor:"clear_tid"`
	RobustList uint64       `cbor:"robust_list"`
	RobustLen  uint64       `cbor:"robust_len"`
	Rseq       Rseq         `cbor:"rseq"`
	Dispatch   UserDispatch `cbor:"dispatch"`

	Credentials Credentials `cbor:"credentials"`
	Filters     []Filter    `cbor:"filters"` // oldest first
	// SeccompStrict is SECCOMP_MODE_STRICT.
	SeccompStrict bool `cbor:"seccomp_strict"`
	// Label is by which a security module judges it (AppArmor, SELinux, Smack).
	Label string `cbor:"label,omitempty"`

	Affinity   []byte     `cbor:"affinity"` // as sched_getaffinity(2) writes it
	Scheduling Scheduling `cbor:"scheduling"`
	IOPriority int        `cbor:"io_priority"`
	TimerSlack uint64     `cbor:"timer_slack"` // nanoseconds
	// CoreCookie is the same for threads that may run on one processor core at the same time, and no others (core
	// scheduling); 0: anybody.
	CoreCookie uint64 `cbor:"core_cookie,omitempty"`
	// IOFlusher is PR_SET_IO_FLUSHER.
	IOFlusher   bool   `cbor:"io_flusher,omitempty"`
	Personality uint64 `cbor:"personality,omitempty"`
	// Policy is for memory whose mapping has none.
	Policy   MemoryPolicy `cbor:"policy,omitzero"`
	Switches []Switch     `cbor:"switches"`
}

// SystemCall is a call that a thread slept in when it was stopped. Its
// registers hold -Restart as the result.
type SystemCall struct {
	Nr      int       `cbor:"nr"`
	Args    [6]uint64 `cbor:"args"`
	Restart int       `cbor:"restart"`
	// Remaining is what is left of its time-out in nanoseconds, or negative if
	// it has none or it is not known.
	Remaining int64 `cbor:"remaining"`
}

// AltStack is the alternate signal stack (sigaltstack(2)).
type AltStack struct {
	Pointer uint64 `cbor:"pointer"`
	Flags   int    `cbor:"flags"`
	Bytes   uint64 `cbor:"bytes"`
}

// Rseq is the registration of a restartable sequence area (rseq(2)).
type Rseq struct {
	Address   uint64 `cbor:"address"` // 0: none
	Bytes     uint32 `cbor:"bytes"`
	Signature uint32 `cbor:"signature"`
}

// UserDispatch is syscall user dispatch.
type UserDispatch struct {
	Mode     uint64 `cbor:"mode"`
	Selector uint64 `cbor:"selector"`
	Offset   uint64 `cbor:"offset"`
	Len      uint64 `cbor:"len"`
}

// Credentials are who a thread is and what it may do (credentials(7),
// capabilities(7)).
type Credentials struct {
	UIDs       [4]uint32 `cbor:"uids"` // real, effective, saved, file system
	GIDs       [4]uint32 `cbor:"gids"`
	Groups     []uint32  `cbor:"groups"`
	Effective  uint64    `cbor:"effective"`
	Permitted  uint64    `cbor:"permitted"`
	Inherit    uint64    `cbor:"inherit"`
	Bounding   uint64    `cbor:"bounding"`
	Ambient    uint64    `cbor:"ambient"`
	SecureBits uint32    `cbor:"secure_bits"`
	NoNewPrivs bool      `cbor:"no_new_privs"`
}

// A Filter is one seccomp filter: a classic BPF program as an array of struct
// sock_filter.
type Filter struct {
	Program []byte `cbor:"program"`
	Flags   uint64 `cbor:"flags"`
}

// Scheduling is struct sched_attr (sched_setattr(2)). Runtime is 0 for the host's own.
type Scheduling struct {
	Policy   uint32 `cbor:"policy"`
	Flags    uint64 `cbor:"flags"`
	Nice     int32  `cbor:"nice"`
	Priority uint32 `cbor:"priority"`
	Runtime  uint64 `cbor:"runtime"`
	Deadline uint64 `cbor:"deadline"`
	Period   uint64 `cbor:"period"`
	// Clamps says that the utilization is clamped between UtilMin and UtilMax.
	Clamps  bool   `cbor:"clamps,omitempty"`
	UtilMin uint32 `cbor:"util_min,omitempty"`
	UtilMax uint32 `cbor:"util_max,omitempty"`
}
