package image

import (
	"bytes"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/tcprepair"
)

// Version of the format. A decoder refuses others by name.
const Version = 1

// PageSize is the unit of addresses, offsets and sizes of memory.
const PageSize = 4096

// Index refers to an element of one of the image's slices.
type Index = int

// None is the reference to nothing.
const None Index = -1

// An Image is everything about a process tree except the content of its
// memory. An inventory, made at preflight, is an image too: of a moment that
// has passed.
type Image struct {
	Version    int         `cbor:"version"`
	Host       Host        `cbor:"host"`
	Clocks     Clocks      `cbor:"clocks"`
	Processes  []Process   `cbor:"processes"` // parents before children
	Files      []File      `cbor:"files"`
	Objects    []Object    `cbor:"objects"`
	Pipes      []Pipe      `cbor:"pipes"`
	Sockets    []Socket    `cbor:"sockets"`
	Terminals  []Terminal  `cbor:"terminals,omitempty"`
	TunDevices []TunDevice `cbor:"tun_devices,omitempty"`
	// Life is how the first process gets signals from who has started it, and tells it of its end; nil: not at all.
	Life *Relay `cbor:"life,omitempty"`
	// What processes talk to each other by, and nobody else uses.
	Semaphores  []SemaphoreSet `cbor:"semaphores,omitempty"`
	Queues      []MessageQueue `cbor:"queues,omitempty"`
	PosixQueues []PosixQueue   `cbor:"posix_queues,omitempty"`
	// Addresses are the service addresses that go along, with the lengths of their
	// networks' prefixes.
	Addresses []netip.Prefix `cbor:"addresses"`
	// Limits, of an inventory, are those of control groups that go along (cgroup.Limits).
	Limits map[string]uint64 `cbor:"limits,omitempty"`
	// Waiting is how many connections wait in listeners to be accepted. They stay at the
	// source until the decision, and follow as AcceptQueues.
	Waiting int `cbor:"waiting,omitempty"`
	// EarlySince is how far the timestamps of connections that are as they are in Early have gone on since.
	EarlySince uint32 `cbor:"early_since,omitempty"`
	// TimeWaits are known since all packets are held.
	TimeWaits TimeWaits `cbor:"time_waits"`
	// Orphans are connections at addresses that go along which their programs have closed, and the kernel has not come to the end of.
	Orphans []*tcprepair.Socket `cbor:"orphans,omitempty"`
	// Tracked are connection tracking entries of the sockets, accept queues included.
	Tracked []Tracked `cbor:"tracked,omitempty"`
	// Checkpoint says that the image is for a file: its tree goes on by itself, and what is made of the file
	// later is a copy.
	Checkpoint bool `cbor:"checkpoint,omitempty"`
	Surroundings
	// Trees, of an inventory, are the directories to carry.
	Trees []Tree `cbor:"trees,omitempty"`
	// Workload is nil unless the tree migrates as a container or systemd unit.
	Workload *Workload `cbor:"workload,omitempty"`
}

// Host is what of a machine matters to a process that was born there.
type Host struct {
	Name   string `cbor:"name"`
	BootID string `cbor:"boot_id"` // two hosts with the same one share a kernel, and its file systems
	Kernel string `cbor:"kernel"`
	CPU    CPU    `cbor:"cpu"`
	VDSO   VDSO   `cbor:"vdso"`
}

// CPU is what a program may have found out about its processor.
type CPU struct {
	Vendor string `cbor:"vendor"`
	// Flags are the feature names of /proc/cpuinfo, sorted.
	Flags []string `cbor:"flags"`
	// XStateMask is XCR0, the vector state that the kernel saves.
	XStateMask  uint64 `cbor:"xstate_mask"`
	XStateBytes int    `cbor:"xstate_bytes"`
	// XStateLayout locates the XSAVE components by number. It is omitted for the
	// usual Intel and AMD layouts, which the mask and size identify.
	XStateLayout map[int]XStateComponent `cbor:"xstate_layout,omitempty"`
}

// XStateComponent is the position of one register set in an XSAVE area (CPUID leaf 0xD).
type XStateComponent struct {
	Offset uint32 `cbor:"offset"`
	Bytes  uint32 `cbor:"bytes"`
}

// VDSO identifies the code that the kernel maps into every process. Programs
// remember addresses in it.
type VDSO struct {
	Digest []byte `cbor:"digest"` // SHA-256 of its content
	// Code is that content, from the version on that has it: where the kernel has another one, it has to go along.
	Code []byte `cbor:"code,omitempty"`
	// Parts are the kernel's special mappings in address order, each with its
	// distance from the first.
	Parts []VDSOPart `cbor:"parts"`
}

// Same reports whether what a program remembers of the one is true of the other.
func (v *VDSO) Same(other *VDSO) bool {
	return slices.Equal(v.Parts, other.Parts) && bytes.Equal(v.Digest, other.Digest)
}

// VDSOPart is one special mapping: [vvar], [vvar_vclock], [vdso].
type VDSOPart struct {
	Name   string `cbor:"name"`
	Offset uint64 `cbor:"offset"`
	Bytes  uint64 `cbor:"bytes"`
}

// Clocks is what time it was, in nanoseconds, when the tree was frozen.
// Monotonic and Boottime are as its processes saw them.
type Clocks struct {
	Realtime  int64 `cbor:"realtime"`
	Monotonic int64 `cbor:"monotonic"`
	Boottime  int64 `cbor:"boottime"`
}

// Held is how many bytes of memory the processes have, with the objects that they have in common.
func (m *Image) Held() (bytes uint64) {
	for i := range m.Processes {
		bytes += m.Processes[i].Memory.Resident
	}
	for i := range m.Objects {
		bytes += m.Objects[i].Held
	}
	return bytes
}
