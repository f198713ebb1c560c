package undo

import (
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/parasite"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/orphan"
)

// A Plan is what is to be undone if the agent dies: plain data, to be kept
// where it outlives the agent but not the boot. It says what may have been done;
// undoing what was not is harmless.
type Plan struct {
	Migration string        `json:"migration"`
	Epoch     uint64        `json:"epoch"`
	Processes []PlanProcess `json:"processes"`
	// Checkpoint is as in source.Config.
	Checkpoint bool `json:"checkpoint,omitempty"`
	// Group is the directory of the control group made for the migration. All of the tree comes from the one above it.
	Group string `json:"group,omitempty"`
	// MoreGroups are the same for further roots that are in other cgroups, and for processes that were thawed apart.
	MoreGroups []string `json:"more_groups,omitempty"`
	// Injecting says that a userfaultfd may have been left open in the processes.
	Injecting bool `json:"injecting,omitempty"`
	// Locks is set while the tree's file locks are released: of its image, what
	// is needed to take them back.
	Locks *image.Image `json:"locks,omitempty"`
	// Unlocked says that it may have run meanwhile.
	Unlocked bool `json:"unlocked,omitempty"`
	// Lost is as in source.Resumed.
	Lost string `json:"lost,omitempty"`
	// Hold names what holds the packets to addresses that go along (package hold).
	Hold string `json:"hold,omitempty"`
	// StayingHold does that for connections at addresses that do not go along, and Forward is how
	// their packets are passed on when the process has left.
	StayingHold string `json:"staying_hold,omitempty"`
	// Passing says that they may be, and that those that are guests here are not any more.
	Passing bool             `json:"passing,omitempty"`
	Forward *forward.Forward `json:"forward,omitempty"`
	// Dropped are the connections to reset once the process runs at the destination.
	Dropped netsock.Connections `json:"dropped,omitempty"`
	// Connections are those that may be in repair mode.
	Connections netsock.Connections `json:"connections,omitempty"`
	// Orphans are connections that were closed before, and are to live at the destination.
	Orphans []orphan.Ends `json:"orphans,omitempty"`
	// Looked are sockets whose queues are being looked at.
	Looked []lifecycle.Looked `json:"looked,omitempty"`
	// SocketFiles are those of the tree's unix sockets: where it has left, nobody is there.
	SocketFiles []image.SocketFile `json:"socket_files,omitempty"`
	// Segments are the System V shared memory of the tree, which goes with it.
	Segments []int `json:"segments,omitempty"`
	// PosixMemory is that of POSIX, likewise.
	PosixMemory []file.LeftFile `json:"posix_memory,omitempty"`
	// Carried are the files and directories whose copies here become stale, as they were at CarriedAt (Unix nanoseconds).
	Carried   [][]byte `json:"carried,omitempty"`
	CarriedAt int64    `json:"carried_at,omitempty"`
	// IPC are semaphores and message queues, which go, too.
	IPC ipc.IPC `json:"ipc,omitzero"`
	// SignalsNoted says that the copy was asked for its last signals. Signals are those that are not known to have reached
	// the process, by PID, as sigset_t has them.
	SignalsNoted bool           `json:"signals_noted,omitempty"`
	Signals      map[int]uint64 `json:"signals,omitempty"`
	// FrozenAt is set from just before the final freeze on: CLOCK_BOOTTIME of the
	// agent, in nanoseconds.
	FrozenAt int64 `json:"frozen_at,omitempty"`
	// PostCopy is nil in pre-copy mode.
	PostCopy *PostCopy `json:"post_copy,omitempty"`
}

// PostCopy is what the next agent needs to go on serving pages.
type PostCopy struct {
	Spaces         []WithheldSpace `json:"spaces,omitempty"`
	Compress       string          `json:"compress"`
	BandwidthBytes uint64          `json:"bandwidth_bytes,omitempty"`
}

// A WithheldSpace is the memory of a process of which pages were left to post-copy.
type WithheldSpace struct {
	Space uint32 `json:"space"`
	PID   int    `json:"pid"`
}

// A PlanProcess is one process of the tree.
type PlanProcess struct {
	PID       int    `json:"pid"`
	StartTime uint64 `json:"start_time"` // as in /proc/PID/stat: another process may get the PID
	// Scratch is memory of ours that may be mapped in the process, and in those that it has started since.
	Scratch *parasite.Scratch `json:"scratch,omitempty"`
	// Vacated says that nothing of it is left but who stands in for it, who is to stay.
	Vacated bool `json:"vacated,omitempty"`
}
