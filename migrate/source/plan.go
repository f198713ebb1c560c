package source

import (
	"slices"

	"github.com/pagurus-project/pagurus/migrate/internal/format/undo"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
)

// A Plan is the undo journal: plain data that encodes as JSON, to be kept where it
// outlives the agent but not the boot. It lists what may have been done; undoing a
// step that was not is harmless.
type Plan = undo.Plan

// A PlanProcess is one process of the tree in a [Plan].
type PlanProcess = undo.PlanProcess

// settled is the plan when the processes are as they were, but for their
// control group.
func settled(p Plan) Plan {
	p.Injecting, p.Locks, p.Connections, p.Orphans, p.Looked, p.SocketFiles, p.FrozenAt = false, nil, nil, nil, nil, nil, 0
	p.Dropped = nil
	p.Forward, p.Passing, p.Segments, p.PosixMemory, p.IPC = nil, false, nil, nil, ipc.IPC{}
	p.Processes = slices.Clone(p.Processes)
	for i := range p.Processes {
		p.Processes[i].Scratch = nil
	}
	return p
}
