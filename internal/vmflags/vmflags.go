// Package vmflags defines the properties of a mapping that /proc shows and an image stores.
package vmflags

// Flags are properties of a mapping, named as in VmFlags of
// /proc/PID/smaps (proc(5)).
type Flags uint32

const (
	GrowsDown   Flags = 1 << iota // gd
	Locked                        // lo
	LockOnFault                   // of a locked mapping: MLOCK_ONFAULT
	Sequential                    // sr
	Random                        // rr
	DontFork                      // dc
	DontDump                      // dd
	WipeOnFork                    // wf
	HugePage                      // hg
	NoHugePage                    // nh
	Mergeable                     // mg
	NoReserve                     // nr
	MayWrite                      // mw: a shared mapping of a file that was opened for writing
	Sealed                        // sl
	Droppable                     // dp: the kernel may take its pages (MAP_DROPPABLE)

	End // the first unused bit
)
