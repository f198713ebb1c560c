package target

import (
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// A Shell is an empty, stopped process tree that a process moves into. It
// sequences its parts, which share the reservation and never call back.
type Shell struct {
	*reservation
	builder builder
	memory  *memory // outlives the builder
	files   fileSet
	network network
	lazy    lazyMemory

	lanes     *pageserver.LaneReceivers // nil until a round has used them
	base      *image.Base               // empty unless the source has sent one
	summed    *wire.Verify              // digests for the next state, computed while the source computes its own
	early     kind.Prestaged            // kernel state built during pre-copy
	arrival   lifecycle.Arrival         // actions pending until Commit
	databases []wire.Database           // of the final image

	gone bool // nothing is left of it; it never ran unless the plan says otherwise

	others Meet // nil unless it is a container in a group
	alone  bool // another container of the group can never run, so this one must not

	overlapped    bool           // the restore has begun, and only memory still arrives
	awaitPages    func() error   // returns when the final round is in place
	signals       sync.WaitGroup // the goroutine that receives forwarded signals
	stateReceived time.Time
	preparedAt    time.Time
	signalsRead   time.Time     // see isIntact
	ran           chan struct{} // closed by Commit
}

func newShell(r *reservation) *Shell {
	s := &Shell{reservation: r, memory: newMemory(), base: &image.Base{}, ran: make(chan struct{})}
	s.awaitPages = func() error { return nil }
	s.builder = builder{reservation: r, memory: s.memory}
	s.files = fileSet{reservation: r, memory: s.memory, checked: make(map[checkedFile]bool), finished: make(map[int]image.Object)}
	s.network = network{reservation: r, arrival: &s.arrival, queues: make(chan *image.AcceptQueues)}
	return s
}
