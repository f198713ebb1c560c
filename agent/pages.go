package agent

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/resumable"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/trust"
)

// minTokenBytes is the shortest token that nobody guesses.
const minTokenBytes = 16

// pageTLS is the configuration of page connections: of long records from the
// start, since nobody waits for the first bytes of a page.
func pageTLS(c *tls.Config) *tls.Config {
	c.DynamicRecordSizingDisabled = true
	return c
}

// servePages takes page connections.
func (a *Agent) servePages(l net.Listener) {
	l = a.gate("pages", l, pageTLS(a.config.Credentials.Server(trust.AllowRoles(trust.RoleAgent))))
	refused := logline.Refused(a.logger, "pages")
	take := func(conn *tls.Conn) error {
		if err := limitSilence(trust.Transport(conn)); err != nil {
			return err
		}
		peer, err := trust.Peer(conn.ConnectionState())
		if err != nil {
			return err
		}
		return a.Greet(conn, peer.Name)
	}
	a.running.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			a.running.Go(func() {
				if err := take(conn.(*tls.Conn)); err != nil {
					refused(conn.RemoteAddr(), err)
					conn.Close()
				}
			})
		}
	})
}

// dialPages connects to the page listener of another host's agent.
func (a *Agent) dialPages(ctx context.Context, host, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timing.Greeting)
	defer cancel()
	config := pageTLS(a.config.Credentials.Client(trust.AllowOnly(trust.Identity{Role: trust.RoleAgent, Name: host})))
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("connecting to the agent on %s: %w", host, err)
	}
	secured := coalescedClient(conn, config)
	if err = limitSilence(conn); err == nil {
		err = secured.HandshakeContext(ctx)
	}
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("connecting to the agent on %s: %w", host, err)
	}
	return secured, nil
}

var errNoReservation = errors.New("no reservation matches this migration, epoch and token")

// Greet reads what a connection is about, which the agent of that host has made, and hands it to its session. After an error it is
// the caller's to close.
func (a *Agent) Greet(conn net.Conn, peer string) error {
	// Closing ends what reads from it; the deadline is for the silent ones.
	unhook := context.AfterFunc(a.alive, func() { conn.Close() })
	defer unhook()
	if err := conn.SetDeadline(time.Now().Add(a.timing.Greeting)); err != nil {
		return err
	}
	hello, err := wire.ReadHello(conn)
	if err != nil {
		return err
	}
	if err := conn.SetDeadline(time.Time{}); err != nil {
		return err
	}
	if hello.Probe {
		return a.answerProbe(conn, peer)
	}
	if hello.Stream != "" {
		a.relays.Accept(conn, hello, peer)
		return nil
	}
	a.mu.Lock()
	s := a.known[hello.Migration]
	a.mu.Unlock()
	if s == nil {
		return errNoReservation
	}
	if hello.PostCopy {
		return s.fetchMemory(conn, hello, peer)
	}
	continued, err := s.accept(conn, hello, peer)
	if continued != nil {
		err = continued.Continue(conn)
	}
	return err
}

// accept takes the one connection of a reservation, or returns that which this one is to continue.
func (s *session) accept(conn net.Conn, hello wire.Hello, peer string) (continued *resumable.Conn, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := &s.entry
	// A session that was recovered has no token any more.
	first, again := matches(s.token, hello.Token), matches(s.key, hello.Token)
	switch {
	case e.Side != migrate.SideTarget || e.Epoch != hello.Epoch || !first && !again:
		return nil, errNoReservation
	case e.Peer != peer:
		return nil, fmt.Errorf("the reservation is for %s, not for %s", e.Peer, peer)
	case again && !first:
		return s.pages, nil
	case s.pages != nil || e.Phase != phaseReserved:
		return nil, errors.New("the reservation has already been used")
	}
	s.key, s.pages = hello.Key, s.resumable(conn, nil)
	s.connections <- s.pages
	return nil, nil
}

func matches(secret, said []byte) bool {
	return len(secret) > 0 && subtle.ConstantTimeCompare(secret, said) == 1
}

// dial makes the page stream, by the destination's token. That is good for once: to continue it takes a key that is chosen here.
func (o *outgoing) dial(ctx context.Context) (net.Conn, error) {
	e, key := o.is(), []byte(rand.Text())
	dial := func(ctx context.Context, token, key []byte) (net.Conn, error) {
		conn, err := o.agent.around.Dial(ctx, e.Peer, o.pageAddress)
		if err != nil {
			return nil, err
		}
		if err := wire.WriteHello(conn, wire.Hello{Migration: e.Migration, Epoch: e.Epoch, Token: token, Key: key}); err != nil {
			conn.Close()
			return nil, fmt.Errorf("handshake with the agent on %s: %w", e.Peer, err)
		}
		return conn, nil
	}
	conn, err := dial(ctx, o.token, key)
	if err != nil {
		return nil, err
	}
	o.pages = o.resumable(conn, func(ctx context.Context) (net.Conn, error) {
		conn, err := dial(ctx, key, nil)
		if errors.Is(err, unix.ECONNREFUSED) { // a reservation goes with its agent
			err = fmt.Errorf("%w: %w", resumable.ErrRefused, err)
		}
		return conn, err
	})
	return o.pages, nil
}

// frozenPatience is how long a process stands still for a page stream that has broken: enough to dial once more.
const frozenPatience = time.Second

// bear says for how long from now on the page stream may be broken, if there is one.
func (s *session) bear(d time.Duration) {
	if s.pages != nil {
		s.pages.SetPatience(d)
	}
}

// resumable has a page stream outlive its first connection.
func (s *session) resumable(conn net.Conn, redial func(context.Context) (net.Conn, error)) *resumable.Conn {
	return resumable.New(conn, resumable.Config{
		Redial: redial, Patience: s.agent.timing.Broken, Greeting: s.agent.timing.Greeting,
		Resumed: func(cause error, again uint64) {
			s.logger.Warn("page stream reconnected", keyReason, cause, "bytes_again", again)
		},
	})
}
