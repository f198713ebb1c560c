package traffic

import (
	"context"
	"net"
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/format/undo"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
	"github.com/pagurus-project/pagurus/tcprepair/orphan"
	"github.com/pagurus-project/pagurus/tcprepair/timewait"
)

// Config connects a [Network] to its migration.
type Config struct {
	Tree            *tracee.Tree
	Dump            *kind.TreeDump // nil after a recovery
	Addresses       []netip.Prefix // the service addresses that migrate
	DropConnections bool
	// Exempt is as in package hold. Follows says that another container of the group migrates the closed connections of their network namespace.
	Exempt  []netip.Addr
	Follows bool

	Plan *undo.Plan
	Save func() error                     // stores Plan
	Lose func(what string, lost ...error) // records a loss in Plan

	// Each reader is nil if the kernel does not support it.
	TimeWaits *timewait.Lister
	Orphans   *orphan.Reader
	Deferred  *acceptqueue.Deferred

	// Background runs work that outlives the migration. Its context ends at shutdown.
	Background func(func(context.Context) error)
}

// A Network controls the packets of one migrating tree.
type Network struct {
	Config
	Destination net.Addr // of the page stream; set before PrepareStaying

	// The destination's answer, set before the freeze.
	NoQueues      bool // it cannot restore accept queues, so the program must empty them
	MovesHalfOpen bool // both hosts support half-open connections

	image *image.Image // set by MustBeSettled

	// Service addresses.
	hold       *hold.Hold                      // nil if there are none
	begun      chan begun                      // non-nil while the hold is starting in the background
	listing    func() (netsock.Unowned, error) // nil unless beginListing has started it
	closing    bool                            // the program closed connections just before the freeze
	shaking    bool                            // handshakes were in progress just before the freeze
	forwarding *hold.Hold                      // the hold, after the commit

	// Addresses that do not migrate.
	staying   *hold.Hold // nil if the tree has no sockets there
	connected bool       // a freeze found a connection too short-lived to be seen earlier
	passing   bool       // packets are being forwarded
	doors     netsock.Doors

	lasting     []forward.Flow // held from the start of the freeze
	lastingHeld func() error   // waits for that; nil if it has not begun, or packets were let out since

	// Accept queues.
	queued   []forward.Flow      // all queued connections that migrate
	guests   []forward.Flow      // those at addresses that do not migrate
	halfOpen netsock.HalfOpen    // those whose handshakes are not complete
	waiting  *image.AcceptQueues // accepted on behalf of the destination
}

// Silence has the peers not hear of the end of connections that live at the destination by now.
func (n *Network) Silence() {
	n.resetDropped()
	for _, p := range *n.Tree {
		_ = netsock.Silence(p.PID, p.Table) // it has ended, or what it says is dropped as long as packets are held
	}
	n.EndOrphans()
}

// AfterKill stops dropping packets once the sockets of the old copy are closed.
func (n *Network) AfterKill(ctx context.Context) (err error) {
	if n.image != nil && !n.Plan.Checkpoint {
		_ = hostnet.Untrack(n.image, n.queued) // stale entries expire, and a return replaces them
	}
	if n.staying != nil { // nobody listens any more: who has connected meanwhile is told so at once
		_ = n.staying.Deliver(ctx) // or when they have sent another SYN
	}
	if n.forwarding != nil { // the address may come back
		err = n.forwarding.LetOut()
		select { // the held packets may need a detour, which closes when the migration ends
		case <-n.forwarding.Forwarded():
		case <-time.After(lateTake):
		}
		n.forwarding = nil
	}
	return err
}

// DrainListeners accepts the queued connections on behalf of the destination.
func (n *Network) DrainListeners() *image.AcceptQueues {
	n.waiting = netsock.DrainListeners(n.image, n.guests, n.Deferred)
	n.halfOpen.AddTo(n.waiting, n.image)
	return n.waiting
}

// Drained reports whether DrainListeners was called and not undone.
func (n *Network) Drained() bool { return n.waiting != nil }

// RefuseWaiting lets resets reach queued clients that were not handed over. After
// a recovery it is not known whether there are any.
func (n *Network) RefuseWaiting(recovered bool) {
	if n.waiting == nil && (recovered || len(n.guests) > 0) {
		n.letStayingOut()
	}
}

// ForwardSoon forwards held packets if the addresses leave this host within departTakes.
func (n *Network) ForwardSoon(ctx context.Context) {
	_ = n.ForwardStaying(ctx) // else Dispose does
	// The addresses are taken off by the same decision, at about the same time.
	for waited := time.Duration(0); n.hold != nil && waited < departTakes; waited += departPause {
		if here, err := n.hold.IsHere(); err == nil && !here {
			n.ForwardHeld()
			n.Silence() // before that is over
			return
		}
		<-time.After(departPause)
	}
}

// departTakes is how long addresses may take to be taken off, before that is left to Dispose.
const (
	departTakes = 20 * time.Millisecond
	departPause = 500 * time.Microsecond
)

// persistently does something until it does not fail, or for some tries.
func persistently(ctx context.Context, do func() error) error {
	const tries, pause = 10, time.Second
	for try := 1; ; try++ {
		err := do()
		if err == nil || try == tries {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(pause):
		}
	}
}
