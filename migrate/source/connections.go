package source

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
	"github.com/pagurus-project/pagurus/tcprepair/orphan"
)

// Connections at the addresses that go along have a way of their own through a
// migration:
//
//	prepareHold            a place to hold packets; nothing is held
//	awaitClosed            what the program has closed long ago comes to its end, if it cannot go along
//	settleConnections      new connections are held, those that have begun come to be
//	beginHold              it is stopped, what it has closed by now comes to its end; then,
//	                       beside the dump, all packets are held
//	mustBeSettled          it is still so
//	dumpConnections        the tree does not run any more: sockets are read, in repair mode
//	├─ resumeConnections   it runs on: out of repair mode, before the first thread runs,
//	│                      and nothing that the host sends is dropped any more
//	│  deliverHeld         what was held is delivered
//	└─ followDestination   the destination has heard the decision first, and says so
//	   handOverWaiting     what waits to be accepted goes there
//	   forwardHeld         it runs there: what was held goes there, and what comes late, too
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
	// lateTake is how long nothing must have come for us to be sure of it.
	lateTake = time.Second
)

// prepareHold makes a place to hold the packets to addresses that go along.
func (m *Migration) prepareHold() error {
	if len(m.config.Addresses) == 0 {
		return nil
	}
	c := hold.Config{Name: hold.NameOf(fmt.Sprint(m.config.Migration, " ", m.config.Epoch))}
	var err error
	if c.Devices, err = hostnet.Devices(); err != nil {
		return err
	}
	for _, p := range m.config.Addresses {
		c.Flows = append(c.Flows, hold.Flow{Local: netip.AddrPortFrom(p.Addr(), 0)})
	}
	m.plan.Hold = c.Name
	if err := m.save(); err != nil {
		return err
	}
	m.hold, err = hold.Prepare(c)
	return err
}

// awaitClosed waits for connections that the program has closed and that cannot go along, and reports whether that
// took so long that the process has written much meanwhile.
func (m *Migration) awaitClosed(ctx context.Context) (long bool, err error) {
	if m.hold == nil {
		return false, nil
	}
	began := time.Now()
	unowned, err := resource.ListUnowned()
	if err != nil {
		return false, err
	}
	closed := m.stuckClosed(unowned.Unsettled(m.config.Addresses, nil, m.doors))
	if len(closed) == 0 {
		return false, nil
	}
	// Others may be closed all the time.
	slow := func(now resource.Unsettled) []string {
		return slices.DeleteFunc(m.stuckClosed(now), func(c string) bool { return !slices.Contains(closed, c) })
	}
	left, err := m.untilSettled(ctx, closedTake, slow)
	if err == nil {
		err = unsettledError("connections closed by the process have not finished closing", left)
	}
	return time.Since(began) > longWait, err
}

// longWait is long for a process that is about to be frozen.
const longWait = 50 * time.Millisecond

// settleConnections holds new connections, and waits for those that have begun.
func (m *Migration) settleConnections(ctx context.Context) error {
	if err := m.dump.NoteTracking(m.pids()); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	if err := m.closeDoors(); err != nil {
		return err
	}
	if m.hold != nil {
		if err := m.hold.BeginHandshakes(); err != nil {
			return fmt.Errorf("holding new connections: %w", err)
		}
	}
	if m.hold == nil && len(m.doors.Ends()) == 0 {
		return nil
	}
	// A client that does not answer is not waited for.
	_, err := m.untilSettled(ctx, handshakesTake, func(u resource.Unsettled) []string {
		m.closing = len(m.stuckClosed(u)) > 0
		return slices.Concat(u.Handshakes, u.Waiting, u.Stuck)
	})
	return err
}

// untilSettled looks again and again for what of it is to pass, and returns what has not.
func (m *Migration) untilSettled(ctx context.Context, patience time.Duration, what func(resource.Unsettled) []string) ([]string, error) {
	const first, longest = time.Millisecond, 50 * time.Millisecond
	began := time.Now()
	for pause := time.Duration(first); ; pause = min(2*pause, longest) {
		unowned, err := resource.ListUnowned()
		if err != nil {
			return nil, err
		}
		left := what(unowned.Unsettled(m.config.Addresses, m.doors.Ends(), m.doors))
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
	unowned   resource.Unowned // since then
	timeWaits image.TimeWaits
	orphans   []*tcprepair.Socket
	err       error
}

// beginHold holds all packets, in the background, and looks for what the kernel has still
// to do. What the program has closed until now may come to its end before: no more is
// closed while it stands still.
func (m *Migration) beginHold(ctx context.Context) error {
	if m.hold == nil {
		return nil
	}
	if m.closing {
		_, err := m.untilSettled(ctx, closingTakes, m.stuckClosed)
		if err != nil {
			return err
		}
	}
	done := make(chan begun, 1)
	m.begun = done
	go func() {
		b := begun{err: m.hold.Begin()}
		if b.err == nil {
			var listing sync.WaitGroup
			listing.Go(func() { b.timeWaits = m.listTimeWaits() })
			listing.Go(func() { b.orphans = m.listOrphans() })
			b.unowned, b.err = resource.ListUnowned()
			listing.Wait()
		}
		done <- b
	}()
	return nil
}

func (m *Migration) awaitBegun() begun {
	if m.begun == nil {
		return begun{}
	}
	b := <-m.begun
	m.begun = nil
	return b
}

// mustBeSettled makes sure that all packets are held, and that the kernel has nothing
// to do any more for connections that the image does not have. All threads are stopped.
func (m *Migration) mustBeSettled() error {
	b, listeners := m.awaitBegun(), resource.Listeners(m.image)
	if b.err != nil {
		return fmt.Errorf("holding packets: %w", b.err)
	}
	if m.hold == nil && len(listeners) > 0 && !m.plan.Checkpoint { // who waits there goes on waiting
		var err error
		if b.unowned, err = resource.ListUnowned(); err != nil {
			return err
		}
	}
	u := b.unowned.Unsettled(m.config.Addresses, listeners, m.doors.WithCallers(m.image))
	if m.host.deferred != nil {
		u.AddDeferred(m.image, m.config.Addresses)
	}
	u.AddUnfillable(m.image)
	var orphans []orphan.Ends
	for _, s := range b.orphans {
		orphans = append(orphans, orphan.Ends{Local: s.Local, Remote: s.Remote})
	}
	u.Without(flowsOf(orphans))
	err := errors.Join(
		unsettledError("connections closed by the process have not finished closing", u.Closed),
		unsettledError("connections are still in the accept queue", u.Stuck))
	if err != nil {
		return fmt.Errorf("%w: %w", resource.ErrTryAgain, err)
	}
	m.image.Waiting, m.image.TimeWaits, m.image.Orphans, m.guests = len(u.Waiting), b.timeWaits, b.orphans, u.Guests
	m.plan.Orphans = orphans
	return m.noteQueued(u.Queued())
}

// dumpConnections reads the sockets with connections, and what waits in others. The tree does
// not run any more.
func (m *Migration) dumpConnections(ctx context.Context) error {
	if err := m.dump.ConfirmEarly(); err != nil {
		return err
	}
	m.plan.Connections, m.plan.SocketFiles = resource.ToResume(m.image), resource.SocketFiles(m.image)
	m.plan.Looked, m.plan.Segments = resource.ToLookAt(m.image), resource.Segments(m.image)
	m.plan.IPC, m.plan.PosixMemory = resource.IPCOf(m.image), m.dump.PosixMemory()
	if p := &m.plan; len(p.Orphans)+len(p.Segments)+len(p.PosixMemory)+len(p.Connections)+len(p.SocketFiles)+len(p.Looked) > 0 || !p.IPC.Empty() {
		if err := m.save(); err != nil {
			return err
		}
	}
	err := m.dump.DumpQueues(ctx, func() error {
		m.plan.Looked = resource.ToLookAt(m.image)
		return m.save()
	})
	if err != nil {
		return err
	}
	if err := m.dump.CheckPassed(m.config.Addresses, m.pids()); err != nil {
		return err
	}
	if err := m.blocked(); err != nil {
		return err
	}
	if resource.HasPassed(m.image) {
		if err := m.notePassed(); err != nil {
			return err
		}
	}
	if err := m.dump.DumpDatagrams(); err != nil {
		return err
	}
	if err := m.dump.DumpConnections(); err != nil {
		return err
	}
	if m.plan.Dropped = m.dump.TakeDropped(m.image); len(m.plan.Dropped) == 0 {
		return nil
	}
	return m.save()
}

// notePassed does for sockets and locks of what is on its way in unix sockets, and known since these were
// looked at, what was done before for those of what the tree has open.
func (m *Migration) notePassed() error {
	if resource.HasPassedLocks(m.image) && !m.plan.Checkpoint {
		m.plan.Locks = locksOf(m.image)
		if err := m.save(); err != nil {
			return err
		}
		if err := resource.ReleasePassedLocks(m.image); err != nil {
			return err
		}
	}
	connections, looked := resource.ToResume(m.image), resource.ToLookAt(m.image)
	if len(connections) == len(m.plan.Connections) && len(looked) == len(m.plan.Looked) {
		return nil
	}
	m.plan.Connections, m.plan.Looked = connections, looked
	if err := m.save(); err != nil {
		return err
	}
	return m.beginStaying()
}

// resumeConnections takes the sockets out of repair mode, and makes those that were looked at
// what they were. The tree stands still, and has
// not run since they were read: later they are the program's.
func (m *Migration) resumeConnections() {
	pids := m.pids() // another process may have the id of one that has ended
	connections := slices.DeleteFunc(slices.Clone(m.plan.Connections), func(c resource.Connection) bool { return !slices.Contains(pids, c.PID) })
	looked := slices.DeleteFunc(slices.Clone(m.plan.Looked), func(l resource.Looked) bool { return !slices.Contains(pids, l.PID) })
	m.lose("connections lost: ", resource.ResumeConnections(connections)...)
	m.lose("socket options lost: ", resource.Unlook(looked)...)
	m.unforward()
	m.letOut()
}

// letOut ends the dropping of what the tree sends, before it runs again. What fails is
// tried again when the hold is ended.
func (m *Migration) letOut() {
	m.awaitBegun() // what it says was told before, or is of no interest
	switch {
	case m.hold != nil:
		_ = m.hold.LetOut()
	case m.forwarding != nil: // an operator has turned a decision round
		_ = m.forwarding.LetOut()
	case m.plan.Hold != "": // of an agent that has taken what was held along
		_ = hold.LetThrough(m.plan.Hold)
	}
	m.letStayingOut()
}

// deliverHeld delivers what was held to this host, on which the tree runs again, and
// holds no more. What is lost TCP sends again.
func (m *Migration) deliverHeld(ctx context.Context) {
	for _, h := range []*hold.Hold{m.hold, m.staying} {
		if h != nil {
			_ = h.Deliver(ctx)
		}
	}
}

// endHold takes the hold away: in the background, as that takes a tenth of a second, or,
// if it is another agent's, at once.
func (m *Migration) endHold() error {
	if h := m.hold; h != nil {
		m.hold, m.plan.Hold = nil, ""
		m.host.inBackground(func() error { return m.host.persistently(h.Close) })
	}
	m.endStaying()
	var errs []error
	for _, name := range []string{m.plan.Hold, m.plan.StayingHold} {
		if name != "" {
			errs = append(errs, hold.Remove(name))
		}
	}
	return errors.Join(errs...)
}

// followDestination does what cannot wait for Dispose, which comes by way of the coordinator,
// when the destination has heard COMMIT. It ends with the connection.
func (m *Migration) followDestination(conn net.Conn) {
	defer close(m.signalled)
	if err := conn.SetReadDeadline(time.Time{}); err != nil {
		return
	}
	defer context.AfterFunc(m.host.alive, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })() // to read is also to acknowledge
	// Dispose may have the lock, and wait for what is read here.
	running := sync.OnceFunc(func() { m.host.background.Go(m.forwardSoon) })
	for {
		reply, err := wire.ReadReply(conn)
		switch {
		case err != nil:
			return
		case reply.Kind == wire.Accepting:
			m.handOverWaiting()
		case reply.Kind == wire.Running:
			running()
		case reply.Kind == wire.Signalled:
			m.signalled <- true
			return
		}
	}
}

// handOverWaiting accepts what waits in the tree's listeners and sends it to the destination,
// which waits for it. It is kept, should a decision be turned round.
func (m *Migration) handOverWaiting() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.resuming || m.over || m.killing || m.waiting != nil {
		return
	}
	m.waiting = resource.DrainListeners(m.image, m.guests, m.host.deferred)
	payload, err := m.waiting.Renumbered(m.dump.Own()).Encode()
	if err == nil {
		err = m.forwardWaiting()
	}
	if err == nil {
		ctx, cancel := context.WithTimeout(m.host.alive, forwardTimeout)
		defer cancel()
		err = m.sender.Message(ctx, wire.KindQueues, payload)
	}
	if err != nil { // the destination does not wait for ever, and tells
		m.lose("connections in accept queues were not transferred: ", err)
	}
}

// putWaitingBack undoes that.
func (m *Migration) putWaitingBack() {
	waiting := m.waiting
	if waiting != nil && len(waiting.Sent) > 0 {
		m.lose("connections lost: ", fmt.Errorf("%d in the accept queues of unix sockets", len(waiting.Sent)))
		waiting.Sent = nil
	}
	if waiting == nil || len(waiting.Queues) == 0 {
		return
	}
	m.waiting = nil // later the listeners are the program's
	m.unforward()
	filler, err := acceptqueue.NewFiller()
	if err != nil {
		m.lose("connections lost: ", err)
		return
	}
	m.lose("connections lost: ", resource.FillListeners(filler, waiting, m.config.Addresses)...)
	_ = filler.Close() // that was all
}

// forwardSoon forwards what was held, as soon as the addresses are not this host's any more.
func (m *Migration) forwardSoon() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.resuming || m.over || m.killing {
		return
	}
	ctx, cancel := context.WithTimeout(m.host.alive, forwardTimeout)
	defer cancel()
	_ = m.forwardStaying(ctx) // else Dispose does
	// The addresses are taken off by the same decision, at about the same time.
	for waited := time.Duration(0); m.hold != nil && waited < departTakes; waited += departPause {
		if here, err := m.hold.IsHere(); err == nil && !here {
			m.forwardHeld()
			m.silence() // before that is over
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

// forwardHeld sends what was held, and what still comes, on to the host that has the
// addresses by now.
func (m *Migration) forwardHeld() {
	if h := m.hold; h != nil {
		m.hold, m.plan.Hold, m.forwarding = nil, "", h
		m.host.inBackground(func() error {
			err := h.Forward(m.host.alive, lateTake)
			return errors.Join(err, m.host.persistently(h.Close))
		})
	}
}
