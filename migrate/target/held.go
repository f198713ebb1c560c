package target

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// Addresses that come along are this host's a moment before their sockets live, and whoever asks for one then is led here.
// What he sends is held. Other segments are late: the source has held them, and sends them on when it hears that the process runs
// here. Connections may have ended by then, and nobody is to be told that they are not known.
//
// Listeners hear at this host's own addresses from the moment when they are made. Who connects to them is held, too, until it is known
// whether they stay.
//
//	prepareHold   with the shell; nothing is held
//	beginHold     when the source stands still, before any socket is made
//	admit         all sockets live
//	endHold       a while later, or with the shell

// network holds packets until the sockets are live, and refills accept queues (queues.go).
type network struct {
	*reservation
	arrival   *lifecycle.Arrival
	decided   bool                     // the commit has arrived, and with it the addresses
	held      *hold.Arrival            // nil if nothing is held, or an earlier agent created the hold
	filler    *acceptqueue.Filler      // nil if the source's accept queues are empty
	listening map[uint16]bool          // the ports of the tree's listeners
	queues    chan *image.AcceptQueues // from the source
}

// close releases the filler and ends the hold.
func (n *network) close() {
	if n.filler != nil {
		_ = n.filler.Close() // nothing depends on it
		n.filler = nil
	}
	n.endHold()
}

// strayFor is how long late segments are waited for: longer than it takes until the
// source sends them on, if nothing goes wrong.
const strayFor = 2 * time.Second

// HoldName is the name of a migration's rules for that (package hold).
func HoldName(migration string) string { return hold.NameOf(migration + " arriving") }

func (n *network) prepareHold(inventory *image.Image) error {
	ends, err := netsock.ListensHere(inventory)
	if err != nil || len(ends) == 0 && len(inventory.Addresses) == 0 {
		return err
	}
	n.plan.Holds = true
	if err := n.save(); err != nil {
		return err
	}
	c := hold.Config{Name: HoldName(n.config.Migration), Peers: len(ends) > 0}
	for _, p := range inventory.Addresses {
		c.Flows = append(c.Flows, hold.Flow{Local: netip.AddrPortFrom(p.Addr(), 0)})
	}
	if c.Devices, err = hostnet.Devices(); err == nil {
		n.held, err = hold.PrepareArrival(c)
	}
	if err != nil && len(c.Flows) > 0 {
		return fmt.Errorf("preparing to hold packets: %w", err)
	}
	n.plan.Holds = err == nil // listeners alone may come to a host without nftables
	return nil
}

func (n *network) beginHold(m *image.Image) error {
	if n.held == nil {
		return nil
	}
	ends, err := netsock.ListensHere(m)
	if err != nil {
		return err
	}
	return n.held.Begin(ends...)
}

// admit may be repeated, also by another agent.
func (n *network) admit() error {
	switch {
	case n.held != nil:
		return n.held.Admit()
	case n.plan.Holds:
		return hold.Admit(HoldName(n.config.Migration))
	}
	return nil
}

// endHold takes it away; in the background if the addresses have come, also where the process never ran: nobody is to be
// reset until they are given back. An agent that dies before, or fails, leaves it to who sweeps.
func (n *network) endHold() {
	if !n.plan.Holds {
		return
	}
	_ = n.admit() // of an abort: what has only passed by goes its way
	end := func() error { return hold.Remove(HoldName(n.config.Migration)) }
	if n.held != nil {
		end, n.held = n.held.Close, nil
	}
	if !n.decided { // another attempt may want the name
		_ = end()
		return
	}
	n.host.background.Go(func() {
		ctx, cancel := context.WithTimeout(n.host.alive, strayFor)
		defer cancel()
		<-ctx.Done()
		_ = end()
	})
}
