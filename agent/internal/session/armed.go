package session

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// In an armed migration the agents commit between themselves, over a connection that they open while the process runs:
//
//	source                          destination
//	  │ Hello ───────────────────────────▶ │
//	  │ ◀─────────────────────────── ready │
//	  │         freeze, prepared           │
//	  │ promise ─────────────────────────▶ │  journals it, unless the migration was revoked there
//	  │ ◀───────────────────────── arrived │  the sockets are live
//
// Only the agent that opened or accepted the connection uses it. If it fails, the reports lead to the same decision.
const (
	signalReady   = 'r'
	signalPromise = 'p'
	signalArrived = 'a'
)

// quietFor keeps the reports of an armed migration out of its freeze.
const quietFor = 100 * time.Millisecond

func sendSignal(conn net.Conn, signal byte, timeout time.Duration) error {
	err := conn.SetWriteDeadline(time.Now().Add(timeout))
	if err == nil {
		_, err = conn.Write([]byte{signal})
	}
	return err
}

func awaitSignal(conn net.Conn, want byte) error {
	var got [1]byte
	_, err := io.ReadFull(conn, got[:])
	if err == nil && got[0] != want {
		return fmt.Errorf("unexpected signal %q from the other agent, expected %q", got[0], want)
	}
	return err
}

// arm notes that the log authorises the commit. index is that of the service addresses.
func (s *session) arm(index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.armed, s.index = true, max(s.index, index)
}

// dialPromise opens the connection if the migration is armed.
func (o *outgoing) dialPromise(ctx context.Context) error {
	o.mu.Lock()
	armed := o.armed
	o.mu.Unlock()
	if !armed {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, o.table.Timing.Greeting)
	defer cancel()
	conn, err := o.dialWith(ctx, o.pageAddress, wire.Hello{Token: o.resumeKey, Promise: true})
	if err != nil {
		return err
	}
	keep := context.AfterFunc(ctx, func() { conn.Close() })
	if err := awaitSignal(conn, signalReady); !keep() || err != nil {
		return errors.Join(err, ctx.Err(), conn.Close())
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.direct = conn
	return nil
}

// sendPromise gives the journalled promise to the destination. The channel, which may be nil, reports whether the process has arrived.
// The engine must have returned, because it reads the destination's next reply differently.
func (o *outgoing) sendPromise() <-chan bool {
	if o.direct == nil {
		return nil
	}
	arrived, err := make(chan bool, 1), sendSignal(o.direct, signalPromise, o.table.Timing.Report)
	o.table.Tasks.Go(func() { arrived <- err == nil && awaitSignal(o.direct, signalArrived) == nil })
	return arrived
}

// afterPromise gives up the addresses of a process that has arrived, so that its held packets can follow, and reports the promise.
func (o *outgoing) afterPromise(arrived bool) {
	e := o.state()
	if arrived && len(e.Addresses) > 0 {
		if err := o.table.Addresses.Depart(o.addressesIndex(), e.Addresses); err != nil { // the disposal tries again
			o.log.Warn("failed to remove service addresses", logline.KeyError, err)
		}
	}
	o.report(promisedEvent(e.Measured))
}

// acceptPromise takes the source's connection. After an error, the caller closes it.
func (s *session) acceptPromise(conn net.Conn, hello wire.Hello, peer string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch e := &s.entry; {
	case e.Side != migrate.SideTarget || e.Epoch != hello.Epoch || e.Peer != peer || !matches(s.resumeKey, hello.Token):
		return errNoReservation
	case !s.armed || s.direct != nil:
		return errors.New("the migration is not armed, or already has a connection for the promise")
	}
	s.direct = conn
	t := s.table
	t.Tasks.Go(func() {
		defer conn.Close()
		select {
		case <-s.announced.done:
			_ = sendSignal(conn, signalArrived, t.Timing.Report) // otherwise the source learns it from the log
		case <-s.over.done:
		case <-t.Alive.Done():
		}
	})
	t.Tasks.Go(func() {
		if sendSignal(conn, signalReady, t.Timing.Report) != nil || awaitSignal(conn, signalPromise) != nil || !s.takePromise() {
			conn.Close()
		}
	})
	return nil
}

// takePromise reports whether the destination has committed.
func (s *session) takePromise() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entry.Phase != phasePrepared || s.decision == migrate.DecisionAbort {
		return false
	}
	if err := s.updateLocked(func(e *entry) { e.HoldsPromise = true }); err != nil {
		s.log.Warn("failed to record the promise in the journal", logline.KeyError, err)
		return false
	}
	s.promised.set()
	return true
}

// Revoke aborts an armed migration that the log has not decided, unless this host has given or taken the promise.
// Neither result is true if the host has lost the migration, as in a reboot.
func (t *Table) Revoke(ctx context.Context, d Decision) (revoked, promised bool, err error) {
	if err := d.Validate(); err != nil {
		return false, false, err
	}
	t.bar(d.Attempt)
	s, err := t.find(d.Attempt)
	if s == nil || err != nil {
		return false, false, err
	}
	if e := s.state(); e.Epoch != d.Epoch || !e.Engaged { // a delayed command has created it after the loss
		return false, false, s.supersede(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := &s.entry; e.Phase == phasePromised || e.HoldsPromise || s.decision == migrate.DecisionCommit || e.endedAfterCommit() {
		return false, true, nil
	}
	s.decideLocked(migrate.DecisionAbort, d.Reason, d.AddressesIndex)
	return true, false, nil
}
