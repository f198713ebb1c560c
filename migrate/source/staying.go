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
func (m *Migration) prepareStaying() error {
	if m.staying != nil {
		return nil
	}
	connects, doors, err := m.lookStaying()
	connects = connects || m.connected || resource.Passes(m.pids()) // one may be among what is on its way
	if err != nil || !connects && len(doors.Ends()) == 0 {
		return errors.Join(m.checkTree(), err)
	}
	c := hold.Config{Name: hold.NameOf(fmt.Sprint(m.config.Migration, " ", m.config.Epoch, " staying")), Peers: true}
	if c.Devices, err = hostnet.Devices(); err != nil {
		return err
	}
	m.plan.StayingHold = c.Name
	if err := m.save(); err != nil {
		return err
	}
	if m.staying, err = hold.Prepare(c); err != nil && (!connects || m.plan.Checkpoint) {
		m.staying, err = nil, nil // nobody is there whose packets have to be held, and who comes at the last moment makes the freeze fail
	}
	return err
}

func (m *Migration) lookStaying() (connects bool, d resource.Doors, err error) {
	next, _ := netip.ParseAddrPort(m.conn.RemoteAddr().String()) // without one nobody new can come along
	return resource.LookStaying(m.pids(), m.config.Addresses, next.Addr())
}

// closeDoors holds who connects to the process at such an address. Should it have left then, nobody
// listens there any more, and they are told so.
func (m *Migration) closeDoors() (err error) {
	if m.staying == nil {
		return nil
	}
	if _, m.doors, err = m.lookStaying(); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	if err := m.staying.BeginHandshakes(m.doors.Ends()...); err != nil {
		return fmt.Errorf("holding new connections: %w", err)
	}
	return nil
}

func (m *Migration) view() hostnet.View { return hostnet.NewView(m.config.Addresses, m.image.Tracked) }

// noteQueued records the connections in accept queues, with their conntrack entries.
func (m *Migration) noteQueued(queued []forward.Flow) error {
	if m.plan.Checkpoint {
		return nil
	}
	if m.config.Options.DropConnections { // DrainListeners resets the others
		m.guests, queued = nil, slices.DeleteFunc(queued, m.view().Stays)
	}
	m.queued = queued
	if len(queued)+len(m.image.Orphans) == 0 {
		return nil
	}
	return m.dump.Tracker.Dump(m.image, m.config.Addresses, queued)
}

// resetDropped resets the connections that the process has left behind. A peer that
// misses the reset gets another for its next segment.
func (m *Migration) resetDropped() {
	pids := m.pids()
	resource.ResetConnections(slices.DeleteFunc(slices.Clone(m.plan.Dropped), func(c resource.Connection) bool { return !slices.Contains(pids, c.PID) }))
}

// beginStaying holds their packets. All threads are stopped.
func (m *Migration) beginStaying() error {
	flows := slices.Concat(resource.StayingFlows(m.image), m.view().Staying(m.queued))
	if len(flows) == 0 {
		return nil
	}
	if m.staying == nil {
		m.connected = true
		return fmt.Errorf("%w: the process has a new connection at an address that does not migrate", resource.ErrTryAgain)
	}
	if err := m.staying.BeginFlows(flows); err != nil {
		return fmt.Errorf("holding packets: %w", err)
	}
	return nil
}

// planForward notes how to pass their packets on to the destination, which has these addresses.
func (m *Migration) planForward(there []netip.Addr) error {
	flows := hostnet.Forwarded(m.image)
	all := slices.Concat(flows, m.view().Forwarded(m.queued))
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
	m.plan.Forward = &forward.Forward{Name: m.config.Migration, Flows: flows, To: to}
	return m.save()
}

// forwardWaiting notes those that were taken out of accept queues: until then another process's may
// be among them.
func (m *Migration) forwardWaiting() error {
	flows := m.view().Forwarded(hostnet.Queued(m.waiting))
	if len(flows) == 0 {
		return nil
	}
	f := *m.plan.Forward
	f.Flows = slices.Concat(f.Flows, flows)
	m.plan.Forward = &f
	return m.save()
}

// forwardStaying passes them on, what was held first. It may be repeated, and is to be until it
// does not fail. The hold stays, as the sockets here still try to send something again: that is
// for nobody.
func (m *Migration) forwardStaying(ctx context.Context) error {
	if m.plan.Forward == nil || len(m.plan.Forward.Flows) == 0 || m.passing {
		return nil
	}
	if !m.plan.Passing {
		m.plan.Passing = true
		if err := m.save(); err != nil {
			return err
		}
	}
	f, h := *m.plan.Forward, m.staying
	if err := hostnet.Dismiss(f.Flows); err != nil {
		return err
	}
	var err error
	if h == nil {
		err = m.passOn(f)
	} else {
		err = m.passHeldOn(ctx, f, h)
	}
	if !m.passing {
		return fmt.Errorf("forwarding connections: %w", err)
	}
	return nil // what was held and is lost is sent again
}

func (m *Migration) passHeldOn(ctx context.Context, f forward.Forward, h *hold.Hold) error {
	mtu, err := hostnet.MTU(f.To)
	if err != nil {
		return err
	}
	f.Devices = []string{h.Device()}
	if err := forward.Set(f); err != nil {
		return err
	}
	// What was held until then still comes in at the hold's device.
	return h.Reinject(ctx, mtu, func() error { return m.passOn(f, h.Device()) })
}

// passOn takes what comes from now on, also at a hold's device.
func (m *Migration) passOn(f forward.Forward, held ...string) (err error) {
	err = hostnet.Forward(f, held...)
	m.passing = err == nil
	return err
}

// unforward takes that back, where a decision was turned round.
func (m *Migration) unforward() {
	if !m.plan.Passing {
		return
	}
	removed := forward.Remove(m.plan.Forward.Name)
	_, accepted := hostnet.Accept(m.config.Migration, m.plan.Forward.Flows)
	if err := errors.Join(removed, accepted); err != nil {
		m.lose("connections are still forwarded: ", err)
	}
}

// letStayingOut ends the dropping of what the tree sends for them.
func (m *Migration) letStayingOut() {
	switch {
	case m.staying != nil:
		_ = m.staying.LetOut()
	case m.plan.StayingHold != "": // of an agent that has taken what was held along
		_ = hold.LetThrough(m.plan.StayingHold)
	}
}

// endStaying takes the hold away, in the background.
func (m *Migration) endStaying() {
	if h := m.staying; h != nil {
		m.staying, m.plan.StayingHold = nil, ""
		m.host.inBackground(func() error { return m.host.persistently(h.Close) })
	}
}
