package source

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// followDestination does what cannot wait for Dispose, which comes by way of the coordinator,
// when the destination has heard COMMIT. It ends with the connection.
func (m *Migration) followDestination(conn net.Conn) {
	defer close(m.signals.signalled)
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
			m.signals.signalled <- true
			return
		}
	}
}

// handOverWaiting accepts what waits in the tree's listeners and sends it to the destination,
// which waits for it. It is kept, should a decision be turned round.
func (m *Migration) handOverWaiting() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.phase != phaseActive || m.network.Drained() {
		return
	}
	payload, err := m.network.DrainListeners().Renumbered(ns.Own(m.dump)).Encode()
	if err == nil {
		err = m.network.ForwardWaiting()
	}
	if err == nil {
		ctx, cancel := context.WithTimeout(m.host.alive, forwardTimeout)
		defer cancel()
		err = m.stream.sender.Message(ctx, wire.KindQueues, payload)
	}
	if err != nil { // the destination does not wait for ever, and tells
		m.lose("connections in accept queues were not transferred: ", err)
	}
}

// forwardSoon forwards what was held, as soon as the addresses are not this host's any more.
func (m *Migration) forwardSoon() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.phase != phaseActive {
		return
	}
	ctx, cancel := context.WithTimeout(m.host.alive, forwardTimeout)
	defer cancel()
	m.workload.forwardEarly(ctx)
}
