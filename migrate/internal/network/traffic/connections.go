package traffic

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
	"github.com/pagurus-project/pagurus/tcprepair/orphan"
)

// Connections at the addresses that go along have a way of their own through a
// migration:
//
//	PrepareHold            a place to hold packets; nothing is held
//	AwaitClosed            what the program has closed long ago comes to its end, if it cannot go along
//	SettleConnections      new connections are held, those that have begun come to be
//	BeginHold              it is stopped, what it has closed by now comes to its end; then,
//	                       beside the dump, all packets are held
//	MustBeSettled          it is still so
//	dumpConnections        the tree does not run any more: sockets are read, in repair mode
//	├─ ResumeConnections   it runs on: out of repair mode, before the first thread runs,
//	│                      and nothing that the host sends is dropped any more
//	│  DeliverHeld         what was held is delivered
//	└─ followDestination   the destination has heard the decision first, and says so
//	   handOverWaiting     what waits to be accepted goes there
//	   ForwardHeld         it runs there: what was held goes there, and what comes late, too
const (
	// closedTake is how long connections may take to end that the program has closed.
	// A client can be slow with reading.
	closedTake = 10 * time.Second
	// closingTakes is the same for those that it closes just before it is stopped: some
	// round trips, for which it stands still.
	closingTakes = 100 * time.Millisecond
	// handshakesTake is the same for those that have begun: several round trips, and
	// less than what lets a client that waits send its SYN again.
	handshakesTake = 200 * time.Millisecond
	// drainStalls replaces it if the destination cannot restore accept queues. It covers one retransmission
	// of a SYN-ACK, and is how long the program may take to accept the next connection.
	drainStalls = 1200 * time.Millisecond
	// drainTakes bounds how long new clients wait for that.
	drainTakes = 10 * time.Second
	// lateTake is how long nothing must have come for us to be sure of it.
	lateTake = time.Second
)

// PrepareHold makes a place to hold the packets to addresses that go along.
func (n *Network) PrepareHold() error {
	if len(n.Addresses) == 0 {
		return nil
	}
	c := hold.Config{Name: hold.NameOf(fmt.Sprint(n.Plan.Migration, " ", n.Plan.Epoch)), Exempt: n.Exempt}
	var err error
	if c.Devices, err = hostnet.Devices(); err != nil {
		return err
	}
	for _, p := range n.Addresses {
		c.Flows = append(c.Flows, hold.Flow{Local: netip.AddrPortFrom(p.Addr(), 0)})
	}
	n.Plan.Hold = c.Name
	if err := n.Save(); err != nil {
		return err
	}
	n.hold, err = hold.Prepare(c)
	return err
}

// AwaitClosed waits for connections that the program has closed and that cannot go along, and reports whether that
// took so long that the process has written much meanwhile.
func (n *Network) AwaitClosed(ctx context.Context) (long bool, err error) {
	if n.hold == nil {
		return false, nil
	}
	began := time.Now()
	unowned, err := netsock.ListUnowned()
	if err != nil {
		return false, err
	}
	closed := n.stuckClosed(unowned.Unsettled(n.Addresses, nil, n.doors))
	if len(closed) == 0 {
		return false, nil
	}
	// Others may be closed all the time.
	slow := func(now netsock.Unsettled) []string {
		return slices.DeleteFunc(n.stuckClosed(now), func(c string) bool { return !slices.Contains(closed, c) })
	}
	left, err := n.untilSettled(ctx, closedTake, slow)
	if err == nil {
		err = unsettledError("connections closed by the process have not finished closing", left)
	}
	return time.Since(began) > longWait, err
}

// longWait is long for a process that is about to be frozen.
const longWait = 50 * time.Millisecond

// SettleConnections holds new connections, and waits for those that have begun.
func (n *Network) SettleConnections(ctx context.Context) error {
	if err := netsock.NoteTracking(n.Dump, n.Tree.PIDs()); err != nil {
		return errors.Join(n.Tree.CheckRoot(), err)
	}
	if err := n.closeDoors(); err != nil {
		return err
	}
	if n.hold != nil {
		if err := n.hold.BeginHandshakes(); err != nil {
			return fmt.Errorf("holding new connections: %w", err)
		}
	}
	if n.hold == nil && len(n.doors.Ends()) == 0 {
		return nil
	}
	// A client that does not answer is not waited for.
	patience, queued := handshakesTake, 0
	if n.NoQueues {
		patience = drainStalls
	}
	unsettled := func(u netsock.Unsettled) []string {
		n.closing, n.shaking, queued = len(n.stuckClosed(u)) > 0, len(u.Handshakes) > 0, len(u.Waiting)+len(u.Stuck)
		return slices.Concat(u.Handshakes, u.Waiting, u.Stuck)
	}
	// Nothing joins the accept queues now. If they cannot migrate, wait for as long as the program empties them.
	for began, before := time.Now(), math.MaxInt; ; before = queued {
		_, err := n.untilSettled(ctx, patience, unsettled)
		if err != nil || !n.NoQueues || queued == 0 || queued >= before || time.Since(began) > drainTakes {
			return err
		}
	}
}

// untilSettled looks again and again for what of it is to pass, and returns what has not.
func (n *Network) untilSettled(ctx context.Context, patience time.Duration, what func(netsock.Unsettled) []string) ([]string, error) {
	const first, longest = time.Millisecond, 50 * time.Millisecond
	began := time.Now()
	for pause := time.Duration(first); ; pause = min(2*pause, longest) {
		unowned, err := netsock.ListUnowned()
		if err != nil {
			return nil, err
		}
		left := what(unowned.Unsettled(n.Addresses, n.doors.Ends(), n.doors))
		if len(left) == 0 || time.Since(began) > patience {
			return left, nil
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(pause):
		}
	}
}

func unsettledError(what string, left []string) error {
	if len(left) == 0 {
		return nil
	}
	return fmt.Errorf("%s: %s (%d in total)", what, strings.Join(left[:min(len(left), 3)], ", "), len(left))
}

// A begun hold is what is known when everything is held.
type begun struct {
	unowned   netsock.Unowned // since then
	timeWaits image.TimeWaits
	orphans   []*tcprepair.Socket
	halfOpen  netsock.HalfOpen
	err       error
}

// BeginHold holds all packets, in the background, and looks for what the kernel has still
// to do. What the program has closed until now may come to its end before: no more is
// closed while it stands still.
func (n *Network) BeginHold(ctx context.Context) error {
	n.beginLasting()
	if n.hold == nil {
		n.beginListing()
		return nil
	}
	if n.closing {
		_, err := n.untilSettled(ctx, closingTakes, n.stuckClosed)
		if err != nil {
			return err
		}
	}
	done := make(chan begun, 1)
	n.begun = done
	go func() {
		b := begun{err: n.hold.Begin()}
		if b.err == nil {
			var listing sync.WaitGroup
			if n.MovesHalfOpen && n.shaking {
				listing.Go(func() { b.halfOpen = netsock.ListHalfOpen(n.Deferred, n.Addresses) })
			}
			// Each of these walks the kernel's whole table of sockets.
			if b.unowned, b.err = netsock.ListUnowned(); b.err == nil && b.unowned.HasClosed(n.addresses()) {
				listing.Go(func() { b.timeWaits = n.listTimeWaits() })
			}
			if b.unowned.MayHaveOrphans(n.addresses()) {
				b.orphans = n.listOrphans()
			}
			listing.Wait()
		}
		done <- b
	}()
	return nil
}

// beginListing lists the connections in accept queues beside the dump, for a tree that has listeners but no service address.
func (n *Network) beginListing() {
	if n.listing = nil; len(n.doors.Ends()) == 0 || n.Plan.Checkpoint {
		return
	}
	n.listing = sync.OnceValues(netsock.ListUnowned)
	go func(list func() (netsock.Unowned, error)) { _, _ = list() }(n.listing) // MustBeSettled takes the result
}

func (n *Network) awaitBegun() begun {
	if n.begun == nil {
		return begun{}
	}
	b := <-n.begun
	n.begun = nil
	return b
}

// MustBeSettled makes sure that all packets are held, and that the kernel has nothing
// to do any more for connections that the image does not have. All threads are stopped.
func (n *Network) MustBeSettled(img *image.Image) error {
	n.image = img
	b, listeners := n.awaitBegun(), netsock.Listeners(n.image)
	if b.err != nil {
		return fmt.Errorf("holding packets: %w", b.err)
	}
	if n.hold == nil && len(listeners) > 0 && !n.Plan.Checkpoint { // who waits there goes on waiting
		list := n.listing
		if list == nil {
			list = netsock.ListUnowned
		}
		var err error
		if b.unowned, err = list(); err != nil {
			return err
		}
	}
	doors, err := n.doors.WithCallers(n.image).WithGroup(n.Dump)
	if err != nil {
		return err
	}
	if n.Dump.Group != nil {
		b.unowned = b.unowned.OwnPart(listeners, !n.Follows)
	}
	u := b.unowned.Unsettled(n.Addresses, listeners, doors)
	if n.NoQueues {
		u.KeepQueued()
	} else if n.Deferred != nil {
		u.AddDeferred(n.image, n.Addresses)
	}
	n.halfOpen = b.halfOpen
	u.AddHalfOpen(b.halfOpen)
	u.AddUnfillable(n.image)
	var orphans []orphan.Ends
	for _, s := range b.orphans {
		orphans = append(orphans, orphan.Ends{Local: s.Local, Remote: s.Remote})
	}
	u.Without(flowsOf(orphans))
	err = errors.Join(
		unsettledError("connections closed by the process have not finished closing", u.Closed),
		unsettledError("connections are still in the accept queue", u.Stuck))
	if err != nil {
		return fmt.Errorf("%w: %w", kind.ErrTryAgain, err)
	}
	n.image.Waiting, n.image.TimeWaits, n.image.Orphans, n.guests = len(u.Waiting), b.timeWaits, b.orphans, u.Guests
	n.Plan.Orphans = orphans
	return n.noteQueued(u.Queued())
}

// ResumeConnections takes the sockets out of repair mode, and makes those that were looked at
// what they were. The tree stands still, and has
// not run since they were read: later they are the program's.
func (n *Network) ResumeConnections() {
	pids := n.Tree.PIDs() // another process may have the id of one that has ended
	connections := slices.DeleteFunc(slices.Clone(n.Plan.Connections), func(c netsock.Connection) bool { return !slices.Contains(pids, c.PID) })
	looked := slices.DeleteFunc(slices.Clone(n.Plan.Looked), func(l lifecycle.Looked) bool { return !slices.Contains(pids, l.PID) })
	n.Lose("connections lost: ", netsock.ResumeConnections(connections)...)
	n.Lose("socket options lost: ", lifecycle.Unlook(looked)...)
	n.unforward()
	n.letOut()
}

// letOut ends the dropping of what the tree sends, before it runs again. What fails is
// tried again when the hold is ended.
func (n *Network) letOut() {
	n.awaitBegun() // what it says was told before, or is of no interest
	switch {
	case n.hold != nil:
		_ = n.hold.LetOut()
	case n.forwarding != nil: // an operator has turned a decision round
		_ = n.forwarding.LetOut()
	case n.Plan.Hold != "": // of an agent that has taken what was held along
		_ = hold.LetThrough(n.Plan.Hold)
	}
	n.letStayingOut()
}

// DeliverHeld delivers what was held to this host, on which the tree runs again, and
// holds no more. What is lost TCP sends again.
func (n *Network) DeliverHeld(ctx context.Context) {
	for _, h := range []*hold.Hold{n.hold, n.staying} {
		if h != nil {
			_ = h.Deliver(ctx)
		}
	}
}

// EndHold takes the hold away: in the background, as that takes a tenth of a second, or,
// if it is another agent's, at once.
func (n *Network) EndHold() error {
	if h := n.hold; h != nil {
		n.hold, n.Plan.Hold = nil, ""
		n.Background(func(ctx context.Context) error { return persistently(ctx, h.Close) })
	}
	n.endStaying()
	var errs []error
	for _, name := range []string{n.Plan.Hold, n.Plan.StayingHold} {
		if name != "" {
			errs = append(errs, hold.Remove(name))
		}
	}
	return errors.Join(errs...)
}

// PutWaitingBack undoes that.
func (n *Network) PutWaitingBack() {
	waiting := n.waiting
	if waiting != nil && len(waiting.Sent) > 0 {
		n.Lose("connections lost: ", fmt.Errorf("%d in the accept queues of unix sockets", len(waiting.Sent)))
		waiting.Sent = nil
	}
	if waiting == nil || len(waiting.Queues) == 0 {
		return
	}
	n.waiting = nil // later the listeners are the program's
	n.unforward()
	filler, err := acceptqueue.NewFiller()
	if err != nil {
		n.Lose("connections lost: ", err)
		return
	}
	n.Lose("connections lost: ", netsock.FillListeners(filler, waiting, n.Addresses)...)
	_ = filler.Close() // that was all
}

// ForwardHeld sends what was held, and what still comes, on to the host that has the
// addresses by now.
func (n *Network) ForwardHeld() {
	if h := n.hold; h != nil {
		n.hold, n.Plan.Hold, n.forwarding = nil, "", h
		n.Background(func(ctx context.Context) error {
			err := h.Forward(ctx, lateTake)
			return errors.Join(err, persistently(ctx, h.Close))
		})
	}
}
