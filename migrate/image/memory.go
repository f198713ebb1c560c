package image

import (
	"fmt"

	"github.com/pagurus-project/pagurus/internal/vmflags"
)

// A Memory is an address space.
type Memory struct {
	Space    uint32    `cbor:"space"`
	Mappings []Mapping `cbor:"mappings"` // in address order, without overlap
	Marks    Marks     `cbor:"marks"`
	Exe      Index     `cbor:"exe"` // of Files: what /proc/PID/exe shows
	Auxv     []byte    `cbor:"auxv"`
	// Resident is how much of it, in bytes, was in memory or swap when the image
	// was taken, without that of objects; in an inventory, of pages that several processes have this one's share.
	Resident uint64 `cbor:"resident"`
	// Guards are ranges of guard pages (MADV_GUARD_INSTALL).
	Guards []AddressRange `cbor:"guards"`
	// LockFuture are the flags of an mlockall(2) that new mappings obey.
	LockFuture int `cbor:"lock_future"`
	// Segments are the local descriptor table (modify_ldt(2)).
	Segments    []uint64      `cbor:"segments,omitempty"`
	Keys        uint32        `cbor:"keys,omitempty"` // protection keys that the program has (pkey_alloc(2)), as a bit string
	AIO         []AIOContext  `cbor:"aio,omitempty"`
	PacketRings []PacketRing  `cbor:"packet_rings,omitempty"`
	Rings       []RingMapping `cbor:"rings,omitempty"`
}

// A PacketRing is a mapping of the rings of a packet socket. It is not among the other mappings.
type PacketRing struct {
	AddressRange
	Prot int   `cbor:"prot"`
	File Index `cbor:"file"`
}

// An AIOContext is one of io_setup(2), in which nothing is under way.
type AIOContext struct {
	Ring     AddressRange `cbor:"ring"`             // which is not among the mappings
	Requests int          `cbor:"requests"`         // that it was made for
	Head     int          `cbor:"head,omitempty"`   // the ring's index of the next event to fetch
	Events   []byte       `cbor:"events,omitempty"` // that were not fetched, of AIOEventBytes each
}

// AIOEventBytes is the size of a struct io_event.
const AIOEventBytes = 32

// AddressRange is [Start, End).
type AddressRange struct {
	Start uint64 `cbor:"start"`
	End   uint64 `cbor:"end"`
}

// Bytes is the size of the range.
func (r AddressRange) Bytes() uint64 { return r.End - r.Start }

// Bounds of where a Hole is: far from where programs start, and within the 47
// bits that every processor has.
const (
	holeFrom = 1 << 32
	holeTo   = 1 << 46
	HoleGap  = 1 << 30 // from whatever may grow
)

// Hole is an address at which size bytes are free between the occupied ranges,
// which are in order.
func Hole(size uint64, occupied []AddressRange) (uint64, error) {
	at := uint64(holeFrom)
	for _, r := range occupied {
		if r.End <= at {
			continue
		}
		if r.Start >= at+size+HoleGap {
			break
		}
		at = r.End + HoleGap
	}
	if at+size > holeTo {
		return 0, fmt.Errorf("no free address range of %d bytes", size)
	}
	return at, nil
}

// Marks are the addresses that the kernel remembers of an address space
// (struct prctl_mm_map, include/uapi/linux/prctl.h).
type Marks struct {
	StartCode  uint64 `cbor:"start_code"`
	EndCode    uint64 `cbor:"end_code"`
	StartData  uint64 `cbor:"start_data"`
	EndData    uint64 `cbor:"end_data"`
	StartBrk   uint64 `cbor:"start_brk"`
	Brk        uint64 `cbor:"brk"`
	StartStack uint64 `cbor:"start_stack"`
	ArgStart   uint64 `cbor:"arg_start"`
	ArgEnd     uint64 `cbor:"arg_end"`
	EnvStart   uint64 `cbor:"env_start"`
	EnvEnd     uint64 `cbor:"env_end"`
}

// Backing says what is behind a mapping.
type Backing string

const (
	// BackingAnonymous is private memory without a file.
	BackingAnonymous Backing = "anonymous"
	// BackingFile is a regular file that the destination has too (Mapping.File);
	// private copies of its pages belong to the process's space.
	BackingFile Backing = "file"
	// BackingObject is an object of the image (Mapping.Object), shared, or
	// private with copies that belong to the process's space.
	BackingObject Backing = "object"
	// BackingKernel is a special mapping of the kernel's: [vdso], [vvar], ...
	BackingKernel Backing = "kernel"
)

// A Mapping is one stretch of an address space.
type Mapping struct {
	AddressRange
	Prot    int     `cbor:"prot"` // PROT_READ | PROT_WRITE | PROT_EXEC
	Shared  bool    `cbor:"shared"`
	Backing Backing `cbor:"backing"`
	File    Index   `cbor:"file"`
	Object  Index   `cbor:"object"`
	Offset  uint64  `cbor:"offset"` // in the file or object
	Name    string  `cbor:"name"`   // of a special mapping, or given by PR_SET_VMA_ANON_NAME
	Flags   VMFlags `cbor:"flags"`
	// Policy is the mapping's own.
	Policy   MemoryPolicy `cbor:"policy,omitzero"`
	Key      int          `cbor:"key,omitempty"`       // of protection (pkeys(7))
	HugePage uint64       `cbor:"huge_page,omitempty"` // the size of its pages in bytes, if they are of hugetlbfs
	// Fresh, in the layout of a round, says that the mapping is another one
	// than in the round before: nothing that was placed there counts. In order, and apart.
	Fresh []AddressRange `cbor:"fresh,omitempty"`
}

// A MemoryPolicy says on which NUMA nodes memory is taken (numa(7)). The zero value is the default.
type MemoryPolicy struct {
	Mode  uint32 `cbor:"mode"`           // MPOL_*, with flags
	Nodes uint64 `cbor:"nodes"`          // as a bit string
	Home  int    `cbor:"home,omitempty"` // the node of set_mempolicy_home_node(2), counted from 1 on; 0: none
}

// Private reports whether stores go to the process's own space. They do not count in memory that the kernel may empty at any time
// (MAP_DROPPABLE, mmap(2)), which is empty after a move, and must be in what a checkpoint keeps: random numbers are made of it, and are not to come twice.
func (m *Mapping) Private() bool {
	return !m.Shared && m.Backing != BackingKernel && m.Flags&FlagDroppable == 0
}

// Plain reports anonymous memory of small pages: any of them can be given up, and the kernel joins it with its like.
func (m *Mapping) Plain() bool { return m.Backing == BackingAnonymous && m.HugePage == 0 }

// VMFlags are properties of a mapping, named as in VmFlags of /proc/PID/smaps (proc(5)).
type VMFlags = vmflags.Flags

// The flags are described in package vmflags.
const (
	FlagGrowsDown   = vmflags.GrowsDown
	FlagLocked      = vmflags.Locked
	FlagLockOnFault = vmflags.LockOnFault
	FlagSequential  = vmflags.Sequential
	FlagRandom      = vmflags.Random
	FlagDontFork    = vmflags.DontFork
	FlagDontDump    = vmflags.DontDump
	FlagWipeOnFork  = vmflags.WipeOnFork
	FlagHugePage    = vmflags.HugePage
	FlagNoHugePage  = vmflags.NoHugePage
	FlagMergeable   = vmflags.Mergeable
	FlagNoReserve   = vmflags.NoReserve
	FlagMayWrite    = vmflags.MayWrite
	FlagSealed      = vmflags.Sealed
	FlagDroppable   = vmflags.Droppable
)

// A Layout is how the address spaces look at the beginning of a round; it
// precedes the round's pages.
type Layout struct {
	Round     int            `cbor:"round"`
	Processes []ProcessState `cbor:"processes"` // parents before children
	Files     []File         `cbor:"files"`
	Objects   []Object       `cbor:"objects"`
	Surroundings
	// Container says that the first process is PID 1 of a container.
	Container bool `cbor:"container,omitempty"`
}

// ProcessState is what of a process is rebuilt while it still runs.
type ProcessState struct {
	PID        int    `cbor:"pid"`
	PPID       int    `cbor:"ppid"`
	SID        int    `cbor:"sid"`
	TTY        int    `cbor:"tty"`
	ExitSignal int    `cbor:"exit_signal"`
	Shares     Shares `cbor:"shares,omitempty"`
	Space      uint32 `cbor:"space"` // 0: its memory comes with a later round, or is its parent's
	// Forked, of one whose space is new, says that it begins with its parent's mappings and pages as they are when the layout
	// arrives. Else it begins empty.
	Forked   bool      `cbor:"forked,omitempty"`
	Mappings []Mapping `cbor:"mappings"`
	Threads  []int     `cbor:"threads"`
}

// Postpone leaves nothing but who the process is.
func (s *ProcessState) Postpone() {
	s.Space, s.Mappings, s.Threads = 0, nil, []int{s.PID}
}

// ObjectKind says what an object is.
type ObjectKind string

const (
	ObjectSharedAnonymous ObjectKind = "shared-anonymous" // mmap(MAP_SHARED | MAP_ANONYMOUS)
	ObjectMemfd           ObjectKind = "memfd"            // memfd_create(2)
	ObjectDeletedFile     ObjectKind = "deleted-file"     // a regular file without a name
	ObjectSegment         ObjectKind = "segment"          // System V shared memory (shmget(2))
	ObjectCarried         ObjectKind = "carried"          // a regular file that goes along, as the destination lacks it
)

// An Object is memory that has an identity of its own.
type Object struct {
	Kind     ObjectKind `cbor:"kind"`
	Space    uint32     `cbor:"space"`
	Bytes    uint64     `cbor:"bytes"`
	Held     uint64     `cbor:"held"`  // how many bytes of it take up memory or disk
	Name     string     `cbor:"name"`  // of a memfd: the name given to it; of a deleted file: its last path
	Flags    uint32     `cbor:"flags"` // not used: Mode tells
	Seals    int        `cbor:"seals"`
	Mode     uint32     `cbor:"mode"`
	UID      uint32     `cbor:"uid"`
	GID      uint32     `cbor:"gid"`
	ID       int        `cbor:"id,omitempty"` // of a segment, as Key
	Key      int32      `cbor:"key,omitempty"`
	Detached bool       `cbor:"detached,omitempty"`  // a segment that is the tree's, though nobody has it attached
	HugePage uint64     `cbor:"huge_page,omitempty"` // as of a Mapping
	// Of a memfd or a deleted file, in the last image.
	MTime      int64       `cbor:"mtime,omitempty"`      // nanoseconds
	Attributes []Attribute `cbor:"attributes,omitempty"` // its user's own
	// Carried is what else there is to know of such a file; nil if the tree has it no longer.
	Carried *Carried `cbor:"carried,omitempty"`
}

// Layout is the layout that belongs to an image. What is mapped comes first
// among its files.
func (m *Image) Layout(round int) *Layout {
	l := &Layout{Round: round, Objects: m.Objects, Surroundings: m.Surroundings}
	files := 0
	for i := range m.Processes {
		p := &m.Processes[i]
		state := ProcessState{PID: p.PID, PPID: p.PPID, SID: p.SID, TTY: p.TTY, ExitSignal: p.ExitSignal, Shares: p.Shares, Space: p.Memory.Space}
		state.Mappings = append(state.Mappings, p.Memory.Mappings...)
		state.Threads = p.ThreadIDs()
		for j := range state.Mappings {
			if v := &state.Mappings[j]; v.Backing == BackingFile {
				files = max(files, v.File+1)
			}
		}
		l.Processes = append(l.Processes, state)
	}
	l.Files = m.Files[:files]
	return l
}
