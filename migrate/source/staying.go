package source

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// Connections at addresses that do not go along, most of all the host's own, leave their
// address behind:
//
//	prepareStaying       a place to hold their packets, if there are any, or may be
//	closeDoors           nobody new comes in
//	beginStaying         the image is taken and tells which they are: they are held
//	planForward          the destination is prepared and has said where it is
//	├─ deliverHeld       it runs on here
//	└─ forwardWaiting    those that were not accepted here are accepted there
//	   forwardStaying    it runs there: packets are passed on, held ones first, from now on
//	   Dispose           who wanted to connect meanwhile is refused
//
// The connections themselves are read and resumed as all others.

// prepareStaying makes the place, unless there is one or nothing to hold.
func (n *network) prepareStaying() error {
	if n.staying != nil {
		return nil
	}
	connects, doors, err := n.lookStaying()
	connects = connects || n.connected || resource.Passes(n.pids()) // one may be among what is on its way
	if err != nil || !connects && len(doors.Ends()) == 0 {
		return errors.Join(n.checkTree(), err)
	}
	c := hold.Config{Name: hold.NameOf(fmt.Sprint(n.config.Migration, " ", n.config.Epoch, " staying")), Peers: true}
	if c.Devices, err = hostnet.Devices(); err != nil {
		return err
	}
	n.plan.StayingHold = c.Name
	if err := n.save(); err != nil {
		return err
	}
	if n.staying, err = hold.Prepare(c); err != nil && (!connects || n.plan.Checkpoint) {
		n.staying, err = nil, nil // nobody is there whose packets have to be held, and who comes at the last moment makes the freeze fail
	}
	return err
}

func (n *network) lookStaying() (connects bool, d resource.Doors, err error) {
	next, _ := netip.ParseAddrPort(n.destination.String()) // without one nobody new can come along
	return resource.LookStaying(n.pids(), n.config.Addresses, next.Addr())
}

// closeDoors holds who connects to the process at such an address. Should it have left then, nobody
// listens there any more, and they are told so.
func (n *network) closeDoors() (err error) {
	if n.staying == nil {
		return nil
	}
	if _, n.doors, err = n.lookStaying(); err != nil {
		return errors.Join(n.checkTree(), err)
	}
	if err := n.staying.BeginHandshakes(n.doors.Ends()...); err != nil {
		return fmt.Errorf("holding new connections: %w", err)
	}
	return nil
}

func (n *network) view() hostnet.View { return hostnet.NewView(n.config.Addresses, n.image.Tracked) }

// noteQueued records the connections in accept queues, with their conntrack entries.
func (n *network) noteQueued(queued []forward.Flow) error {
	if n.plan.Checkpoint {
		return nil
	}
	if n.config.Options.DropConnections { // DrainListeners resets the others
		n.guests, queued = nil, slices.DeleteFunc(queued, n.view().Stays)
	}
	n.queued = queued
	if len(queued)+len(n.image.Orphans) == 0 {
		return nil
	}
	return n.dump.Tracker.Dump(n.image, n.config.Addresses, queued)
}

// resetDropped resets the connections that the process has left behind. A peer that
// misses the reset gets another for its next segment.
func (n *network) resetDropped() {
	pids := n.pids()
	resource.ResetConnections(slices.DeleteFunc(slices.Clone(n.plan.Dropped), func(c resource.Connection) bool { return !slices.Contains(pids, c.PID) }))
}

// beginStaying holds their packets. All threads are stopped.
func (n *network) beginStaying() error {
	flows := slices.Concat(resource.StayingFlows(n.image), n.view().Staying(n.queued))
	if len(flows) == 0 {
		return nil
	}
	if n.staying == nil {
		n.connected = true
		return fmt.Errorf("%w: the process has a new connection at an address that does not migrate", resource.ErrTryAgain)
	}
	if err := n.staying.BeginFlows(flows); err != nil {
		return fmt.Errorf("holding packets: %w", err)
	}
	return nil
}

// planForward notes how to pass their packets on to the destination, which has these addresses.
func (n *network) planForward(there []netip.Addr) error {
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
	n.plan.Forward = &forward.Forward{Name: n.config.Migration, Flows: flows, To: to}
	return n.save()
}

// forwardWaiting notes those that were taken out of accept queues: until then another process's may
// be among them.
func (n *network) forwardWaiting() error {
	flows := n.view().Forwarded(hostnet.Queued(n.waiting))
	if len(flows) == 0 {
		return nil
	}
	f := *n.plan.Forward
	f.Flows = slices.Concat(f.Flows, flows)
	n.plan.Forward = &f
	return n.save()
}

// forwardStaying passes them on, what was held first. It may be repeated, and is to be until it
// does not fail. The hold stays, as the sockets here still try to send something again: that is
// for nobody.
func (n *network) forwardStaying(ctx context.Context) error {
	if n.plan.Forward == nil || len(n.plan.Forward.Flows) == 0 || n.passing {
		return nil
	}
	if !n.plan.Passing {
		n.plan.Passing = true
		if err := n.save(); err != nil {
			return err
		}
	}
	f, h := *n.plan.Forward, n.staying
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

func (n *network) passHeldOn(ctx context.Context, f forward.Forward, h *hold.Hold) error {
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
func (n *network) passOn(f forward.Forward, held ...string) (err error) {
	err = hostnet.Forward(f, held...)
	n.passing = err == nil
	return err
}

// unforward takes that back, where a decision was turned round.
func (n *network) unforward() {
	if !n.plan.Passing {
		return
	}
	removed := forward.Remove(n.plan.Forward.Name)
	_, accepted := hostnet.Accept(n.config.Migration, n.plan.Forward.Flows)
	if err := errors.Join(removed, accepted); err != nil {
		n.lose("connections are still forwarded: ", err)
	}
}

// letStayingOut ends the dropping of what the tree sends for them.
func (n *network) letStayingOut() {
	switch {
	case n.staying != nil:
		_ = n.staying.LetOut()
	case n.plan.StayingHold != "": // of an agent that has taken what was held along
		_ = hold.LetThrough(n.plan.StayingHold)
	}
}

// endStaying takes the hold away, in the background.
func (n *network) endStaying() {
	if h := n.staying; h != nil {
		n.staying, n.plan.StayingHold = nil, ""
		n.host.inBackground(func() error { return n.host.persistently(h.Close) })
	}
}
