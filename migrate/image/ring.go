package image

import (
	"math/bits"
	"slices"
)

// FileRing is an io_uring instance. Its part of a [File] is Ring.
const FileRing FileKind = "io_uring"

// A Ring is an io_uring instance in which only polls are pending. Descriptor numbers and
// thread indexes refer to the first process of the image that has it open.
type Ring struct {
	RingShape
	Counters RingCounters `cbor:"counters"`
	// Offsets locate the fields that programs keep pointers to. See [RingOffsets].
	Offsets RingOffsets `cbor:"offsets"`
	// Queues and Entries are the two shared regions (IORING_OFF_SQ_RING, IORING_OFF_SQES).
	// An inventory omits them.
	Queues  []byte `cbor:"queues,omitempty"`
	Entries []byte `cbor:"entries,omitempty"`

	Issuer      int              `cbor:"issuer,omitempty"`    // thread index, with IORING_SETUP_SINGLE_ISSUER
	PollCPU     uint32           `cbor:"poll_cpu,omitempty"`  // with IORING_SETUP_SQ_AFF
	PollIdle    uint32           `cbor:"poll_idle,omitempty"` // milliseconds, with IORING_SETUP_SQPOLL
	Clock       uint32           `cbor:"clock"`
	MaxWorkers  [2]uint32        `cbor:"max_workers"` // bounded and unbounded; 0: the default
	Overflow    []RingCompletion `cbor:"overflow,omitempty"`
	Polls       []RingPoll       `cbor:"polls,omitempty"`
	FileSlots   uint32           `cbor:"file_slots,omitempty"`
	AllocRange  [2]uint32        `cbor:"alloc_range"` // start and end of the slots that the kernel may allocate
	Files       []RingFile       `cbor:"files,omitempty"`
	BufferSlots uint32           `cbor:"buffer_slots,omitempty"`
	Buffers     []RingBuffer     `cbor:"buffers,omitempty"`
	Event       *RingEvent       `cbor:"event,omitempty"`
	Aliases     []RingAlias      `cbor:"aliases,omitempty"`
}

// RingShape holds the parameters of io_uring_setup(2) that determine a ring's memory.
type RingShape struct {
	Flags     uint32 `cbor:"flags"`
	SQEntries uint32 `cbor:"sq_entries"`
	CQEntries uint32 `cbor:"cq_entries"`
}

// RingCounters are the kernel's private positions in both queues. They wrap around.
type RingCounters struct {
	Submitted uint32 `cbor:"submitted"` // without the pending polls
	Completed uint32 `cbor:"completed"`
}

// RingOffsets are positions in Ring.Queues. Array is 0 with IORING_SETUP_NO_SQARRAY.
type RingOffsets struct {
	_                              struct{} `cbor:",toarray"`
	SQHead, SQTail, CQHead, CQTail uint32
	SQFlags, CQEs, Array           uint32
}

// A RingCompletion is a completion for which the queue had no room.
type RingCompletion struct {
	_      struct{} `cbor:",toarray"`
	Data   uint64
	Result int32
	Flags  uint32
}

// A RingPoll is a pending IORING_OP_POLL_ADD.
type RingPoll struct {
	_         struct{} `cbor:",toarray"`
	Data      uint64
	FD        int
	Thread    int // index
	Events    uint32
	Multishot bool
	Silent    bool // IOSQE_CQE_SKIP_SUCCESS
}

// A RingFile is a registered file.
type RingFile struct {
	_    struct{} `cbor:",toarray"`
	Slot uint32
	FD   int
	Tag  uint64
}

// A RingBuffer is a registered buffer.
type RingBuffer struct {
	_     struct{} `cbor:",toarray"`
	Slot  uint32
	Range AddressRange
	Tag   uint64
}

// RingEvent is a registered eventfd.
type RingEvent struct {
	FD    int  `cbor:"fd"`
	Async bool `cbor:"async"`
}

// A RingAlias is a thread's registered descriptor of the ring (IORING_REGISTER_RING_FDS).
type RingAlias struct {
	_      struct{} `cbor:",toarray"`
	Thread int      // index
	Slot   uint32
}

// A RingMapping maps a region of a ring. It is not among a process's mappings.
type RingMapping struct {
	AddressRange
	File   Index   `cbor:"file"`
	Offset uint64  `cbor:"offset"`
	Prot   int     `cbor:"prot"`
	Flags  VMFlags `cbor:"flags"`
}

// An EarlyRing asks the destination to create a ring and advance its counters during pre-copy.
type EarlyRing struct {
	RingShape
	Counters RingCounters `cbor:"counters"`
	// UID is the user whose locked memory the ring counts against, unless it is Exempt (CAP_IPC_LOCK).
	UID    uint32 `cbor:"uid"`
	Exempt bool   `cbor:"exempt"`
}

// Limits of io_uring/io_uring.c and io_uring/rsrc.c.
const (
	maxRingEntries = 32768
	maxRingFiles   = 1 << 20
	maxRingBuffers = 1 << 14
)

func (s RingShape) valid() bool {
	return bits.OnesCount32(s.SQEntries) == 1 && bits.OnesCount32(s.CQEntries) == 1 &&
		s.SQEntries <= maxRingEntries && s.SQEntries <= s.CQEntries && s.CQEntries <= 2*maxRingEntries
}

// RingHolder returns the index of the first process that has a file open, and its descriptor there.
func (m *Image) RingHolder(file Index) (process, fd int) {
	for i := range m.Processes {
		for _, d := range m.Processes[i].Descriptors {
			if d.File == file {
				return i, d.FD
			}
		}
	}
	return None, None
}

// validateRings checks the rings and their mappings. The kernel checks descriptors and addresses.
func (m *Image) validateRings() error {
	for i := range m.Files {
		r := m.Files[i].Ring
		if r == nil {
			continue
		}
		holder, _ := m.RingHolder(i)
		if holder == None || m.Files[i].Kind != FileRing {
			return invalid("file %d is not an io_uring instance that a process has open", i)
		}
		threads := len(m.Processes[holder].Threads)
		ok := r.valid() && isIndex(r.Issuer, threads) && r.FileSlots <= maxRingFiles && r.BufferSlots <= maxRingBuffers
		for _, p := range r.Polls {
			ok = ok && isIndex(p.Thread, threads) && isIndex(p.FD, maxFD)
		}
		for _, a := range r.Aliases {
			ok = ok && isIndex(a.Thread, threads)
		}
		for _, f := range r.Files {
			ok = ok && f.Slot < r.FileSlots && isIndex(f.FD, maxFD)
		}
		for _, b := range r.Buffers {
			ok = ok && b.Slot < r.BufferSlots && b.Range.Start < b.Range.End
		}
		if !ok {
			return invalid("io_uring instance %d has out-of-range fields", i)
		}
	}
	for i := range m.Processes {
		for _, v := range m.Processes[i].Memory.Rings {
			if validateRange(v.AddressRange) != nil || !isIndex(v.File, len(m.Files)) || m.Files[v.File].Ring == nil {
				return invalid("invalid io_uring mapping at %#x", v.Start)
			}
		}
	}
	return nil
}

// MaxEarlyRings bounds the rings that are pre-staged.
const MaxEarlyRings = 256

func validateEarlyRings(all []EarlyRing) error {
	if len(all) > MaxEarlyRings || slices.ContainsFunc(all, func(r EarlyRing) bool { return !r.valid() }) {
		return invalid("the pre-staged io_uring instances have out-of-range fields")
	}
	return nil
}

func isIndex(i, length int) bool { return i >= 0 && i < length }
