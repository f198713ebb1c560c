package target

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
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

// strayFor is how long late segments are waited for: longer than it takes until the
// source sends them on, if nothing goes wrong.
const strayFor = 2 * time.Second

// HoldName is the name of a migration's rules for that (package hold).
func HoldName(migration string) string { return hold.NameOf(migration + " arriving") }

func (s *Shell) prepareHold(inventory *image.Image) error {
	ends, err := resource.ListensHere(inventory)
	if err != nil || len(ends) == 0 && len(inventory.Addresses) == 0 {
		return err
	}
	s.plan.Holds = true
	if err := s.save(); err != nil {
		return err
	}
	c := hold.Config{Name: HoldName(s.config.Migration), Peers: len(ends) > 0}
	for _, p := range inventory.Addresses {
		c.Flows = append(c.Flows, hold.Flow{Local: netip.AddrPortFrom(p.Addr(), 0)})
	}
	if c.Devices, err = hostnet.Devices(); err == nil {
		s.held, err = hold.PrepareArrival(c)
	}
	if err != nil && len(c.Flows) > 0 {
		return fmt.Errorf("preparing to hold packets: %w", err)
	}
	s.plan.Holds = err == nil // listeners alone may come to a host without nftables
	return nil
}

func (s *Shell) beginHold(m *image.Image) error {
	if s.held == nil {
		return nil
	}
	ends, err := resource.ListensHere(m)
	if err != nil {
		return err
	}
	return s.held.Begin(ends...)
}

// admit may be repeated, also by another agent.
func (s *Shell) admit() error {
	switch {
	case s.held != nil:
		return s.held.Admit()
	case s.plan.Holds:
		return hold.Admit(HoldName(s.config.Migration))
	}
	return nil
}

// endHold takes it away; in the background if the addresses have come, also where the process never ran: nobody is to be
// reset until they are given back. An agent that dies before, or fails, leaves it to who sweeps.
func (s *Shell) endHold() {
	if !s.plan.Holds {
		return
	}
	_ = s.admit() // of an abort: what has only passed by goes its way
	end := func() error { return hold.Remove(HoldName(s.config.Migration)) }
	if s.held != nil {
		end, s.held = s.held.Close, nil
	}
	if !s.decided { // another attempt may want the name
		_ = end()
		return
	}
	s.host.background.Go(func() {
		ctx, cancel := context.WithTimeout(s.host.alive, strayFor)
		defer cancel()
		<-ctx.Done()
		_ = end()
	})
}
