package source

import (
	"context"
	"net"

	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// network holds, resumes and forwards the connections of a tree: those at service
// addresses (connections.go), those at addresses that do not migrate (staying.go)
// and those that are already closed (time_wait.go).
type network struct {
	*attempt
	destination net.Addr // of the page stream

	// Service addresses.
	hold       *hold.Hold // nil if there are none
	begun      chan begun // non-nil while the hold is starting in the background
	closing    bool       // the program closed connections just before the freeze
	forwarding *hold.Hold // the hold, after the commit

	// Addresses that do not migrate.
	staying   *hold.Hold // nil if the tree has no sockets there
	connected bool       // a freeze found a connection too short-lived to be seen earlier
	passing   bool       // packets are being forwarded
	doors     resource.Doors

	// Accept queues.
	queued  []forward.Flow      // all queued connections that migrate
	guests  []forward.Flow      // those at addresses that do not migrate
	waiting *image.AcceptQueues // accepted on behalf of the destination
}

// silence has the peers not hear of the end of connections that live at the destination by now.
func (n *network) silence() {
	n.resetDropped()
	for _, p := range n.processes {
		_ = resource.Silence(p.PID, p.Table) // it has ended, or what it says is dropped as long as packets are held
	}
	n.endOrphans()
}

// afterKill stops dropping packets once the sockets of the old copy are closed.
func (n *network) afterKill(ctx context.Context) (err error) {
	if n.image != nil && !n.plan.Checkpoint {
		_ = hostnet.Untrack(n.image, n.queued) // stale entries expire, and a return replaces them
	}
	if n.staying != nil { // nobody listens any more: who has connected meanwhile is told so at once
		_ = n.staying.Deliver(ctx) // or when they have sent another SYN
	}
	if n.forwarding != nil { // the address may come back
		err = n.forwarding.LetOut()
		n.forwarding = nil
	}
	return err
}
