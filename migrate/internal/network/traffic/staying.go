package traffic

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// Connections at addresses that do not go along, most of all the host's own, leave their
// address behind:
//
//	PrepareStaying       a place to hold their packets, if there are any, or may be
//	closeDoors           nobody new comes in
//	beginLasting         the tree is stopped: its long-lived connections are held, beside the dump
//	BeginStaying         the image is taken and tells which they are: they are held
//	PlanForward          the destination is prepared and has said where it is
//	├─ DeliverHeld       it runs on here
//	└─ ForwardWaiting    those that were not accepted here are accepted there
//	   ForwardStaying    it runs there: packets are passed on, held ones first, from now on
//	   Dispose           who wanted to connect meanwhile is refused
//
// The connections themselves are read and resumed as all others.

// PrepareStaying makes the place, unless there is one or nothing to hold.
func (n *Network) PrepareStaying() error {
	if n.staying != nil {
		return nil
	}
	flows, doors, err := n.lookStaying()
	connects := len(flows) > 0 || n.connected || netsock.Passes(n.Tree.PIDs()) // one may be among what is on its way
	if err != nil || !connects && len(doors.Ends()) == 0 {
		return errors.Join(n.Tree.CheckRoot(), err)
	}
	if !n.DropConnections && !n.Plan.Checkpoint {
		n.lasting = flows
	}
	c := hold.Config{Name: hold.NameOf(fmt.Sprint(n.Plan.Migration, " ", n.Plan.Epoch, " staying")), Peers: true, Exempt: n.Exempt}
	// The room is for connections that arrive during the last rounds. Even more abort the migration.
	const many, room = 100, 1 << 16
	if len(flows) >= many {
		c.MaxFlows = 2*len(flows) + room
	}
	if c.Devices, err = hostnet.Devices(); err != nil {
		return err
	}
	n.Plan.StayingHold = c.Name
	if err := n.Save(); err != nil {
		return err
	}
	if n.staying, err = hold.Prepare(c); err != nil && (!connects || n.Plan.Checkpoint) {
		n.staying, err = nil, nil // nobody is there whose packets have to be held, and who comes at the last moment makes the freeze fail
	}
	return err
}

func (n *Network) lookStaying() ([]forward.Flow, netsock.Doors, error) {
	next, _ := netip.ParseAddrPort(n.Destination.String()) // without one nobody new can come along
	return netsock.ListStaying(n.Tree.PIDs(), n.Addresses, next.Addr())
}

// closeDoors holds who connects to the process at such an address. Should it have left then, nobody
// listens there any more, and they are told so.
func (n *Network) closeDoors() (err error) {
	if n.staying == nil {
		return nil
	}
	var open []forward.Flow
	if open, n.doors, err = n.lookStaying(); err != nil {
		return errors.Join(n.Tree.CheckRoot(), err)
	}
	n.noteLasting(open)
	if err := n.staying.BeginHandshakes(n.doors.Ends()...); err != nil {
		return fmt.Errorf("holding new connections: %w", err)
	}
	return nil
}

func (n *Network) view() hostnet.View { return hostnet.NewView(n.Addresses, n.image.Tracked) }

// noteQueued records the connections in accept queues, with their conntrack entries.
func (n *Network) noteQueued(queued []forward.Flow) error {
	if n.Plan.Checkpoint {
		return nil
	}
	if n.DropConnections { // DrainListeners resets the others
		n.guests, queued = nil, slices.DeleteFunc(queued, n.view().Stays)
	}
	n.queued = queued
	if len(queued)+len(n.image.Orphans) == 0 {
		return nil
	}
	return n.Dump.Tracker.Dump(n.image, n.Addresses, queued)
}

// resetDropped resets the connections that the process has left behind. A peer that
// misses the reset gets another for its next segment.
func (n *Network) resetDropped() {
	pids := n.Tree.PIDs()
	netsock.ResetConnections(slices.DeleteFunc(slices.Clone(n.Plan.Dropped), func(c netsock.Connection) bool { return !slices.Contains(pids, c.PID) }))
}

// noteLasting keeps the connections that PrepareStaying saw and that are still open. Younger ones are
// likely to close before the freeze, and holding a closed one would cost its peer a retransmission.
func (n *Network) noteLasting(open []forward.Flow) {
	isOpen := hostnet.SetOf(open)
	n.lasting = slices.DeleteFunc(slices.Clone(n.lasting), func(f forward.Flow) bool { return !isOpen[f] || f.Local.Addr().IsLoopback() })
}

// beginLasting holds them in the background. Requests that reached their sockets during the dump would make each
// several times as slow to dump and to restore.
func (n *Network) beginLasting() {
	if h, flows := n.staying, n.lasting; h != nil && len(flows) > 0 {
		done := make(chan error, 1)
		go func() { done <- h.BeginFlows(flows) }()
		n.lastingHeld = sync.OnceValue(func() error { return <-done })
	}
}

// awaitLasting makes the hold available to the caller again.
func (n *Network) awaitLasting() error {
	if n.lastingHeld == nil {
		return nil
	}
	return n.lastingHeld()
}

// BeginStaying holds the packets of exactly the image's connections. All threads are stopped.
func (n *Network) BeginStaying() error {
	flows := slices.Concat(netsock.StayingFlows(n.image), n.view().Staying(n.queued))
	if n.lastingHeld != nil {
		err := n.awaitLasting()
		if err == nil {
			err = n.staying.ReplaceFlows(flows)
		}
		if err != nil {
			return fmt.Errorf("holding packets: %w", err)
		}
		return nil
	}
	if len(flows) == 0 {
		return nil
	}
	if n.staying == nil {
		n.connected = true
		return fmt.Errorf("%w: the process has a new connection at an address that does not migrate", kind.ErrTryAgain)
	}
	if err := n.staying.BeginFlows(flows); err != nil {
		return fmt.Errorf("holding packets: %w", err)
	}
	return nil
}

// PlanForward notes how to pass their packets on to the destination, which has these addresses.
func (n *Network) PlanForward(there []netip.Addr) error {
	flows := hostnet.Forwarded(n.image)
	all := slices.Concat(flows, n.view().Forwarded(n.queued))
	if len(all) == 0 {
		return nil
	}
	to, err := hostnet.Path(all, there)
	if err == nil && to.Device == tunnel.Device {
		err = hostnet.ExpectReplies(all)
	}
	if err != nil {
		return fmt.Errorf("cannot forward connections to the destination (--drop-connections resets them instead): %w", err)
	}
	n.Plan.Forward = &forward.Forward{Name: n.Plan.Migration, Flows: flows, To: to}
	return n.Save()
}

// ForwardWaiting notes those that were taken out of accept queues: until then another process's may
// be among them.
func (n *Network) ForwardWaiting() error {
	flows := n.view().Forwarded(hostnet.Queued(n.waiting))
	if len(flows) == 0 {
		return nil
	}
	f := *n.Plan.Forward
	f.Flows = slices.Concat(f.Flows, flows)
	n.Plan.Forward = &f
	return n.Save()
}

// ForwardStaying passes them on, what was held first. It may be repeated, and is to be until it
// does not fail. The hold stays, as the sockets here still try to send something again: that is
// for nobody.
func (n *Network) ForwardStaying(ctx context.Context) error {
	if n.Plan.Forward == nil || len(n.Plan.Forward.Flows) == 0 || n.passing {
		return nil
	}
	if !n.Plan.Passing {
		n.Plan.Passing = true
		if err := n.Save(); err != nil {
			return err
		}
	}
	f, h := *n.Plan.Forward, n.staying
	if err := hostnet.Dismiss(f.Flows); err != nil {
		return err
	}
	var err error
	if h == nil {
		err = n.passOn(f)
	} else {
		err = n.passHeldOn(ctx, f, h)
	}
	if !n.passing {
		return fmt.Errorf("forwarding connections: %w", err)
	}
	return nil // what was held and is lost is sent again
}

func (n *Network) passHeldOn(ctx context.Context, f forward.Forward, h *hold.Hold) error {
	mtu, err := hostnet.MTU(f.To)
	if err != nil {
		return err
	}
	f.Devices = []string{h.Device()}
	if err := forward.Set(f); err != nil {
		return err
	}
	// What was held until then still comes in at the hold's device.
	return h.Reinject(ctx, mtu, func() error { return n.passOn(f, h.Device()) })
}

// passOn takes what comes from now on, also at a hold's device.
func (n *Network) passOn(f forward.Forward, held ...string) (err error) {
	err = hostnet.Forward(f, held...)
	n.passing = err == nil
	return err
}

// unforward takes that back, where a decision was turned round.
func (n *Network) unforward() {
	if !n.Plan.Passing {
		return
	}
	removed := forward.Remove(n.Plan.Forward.Name)
	_, accepted := hostnet.Accept(n.Plan.Migration, n.Plan.Forward.Flows)
	if err := errors.Join(removed, accepted); err != nil {
		n.Lose("connections are still forwarded: ", err)
	}
}

// letStayingOut ends the dropping of what the tree sends for them.
func (n *Network) letStayingOut() {
	_ = n.awaitLasting() // the freeze has reported it, or failed for another reason
	n.lastingHeld = nil
	switch {
	case n.staying != nil:
		_ = n.staying.LetOut()
	case n.Plan.StayingHold != "": // of an agent that has taken what was held along
		_ = hold.LetThrough(n.Plan.StayingHold)
	}
}

// endStaying takes the hold away, in the background.
func (n *Network) endStaying() {
	_ = n.awaitLasting() // likewise
	if h := n.staying; h != nil {
		n.staying, n.Plan.StayingHold = nil, ""
		n.Background(func(ctx context.Context) error { return persistently(ctx, h.Close) })
	}
}
