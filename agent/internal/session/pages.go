package session

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/resumable"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

var errNoReservation = errors.New("no reservation matches this migration, epoch and token")

// Accept gives a connection from the agent of the host peer to its session. After an error, the caller closes it.
func (t *Table) Accept(conn net.Conn, hello wire.Hello, peer string) error {
	if hello.Stream != "" {
		t.Relays.Accept(conn, hello, peer)
		return nil
	}
	s := t.lookup(hello.Migration)
	switch {
	case s == nil:
		return errNoReservation
	case hello.Promise:
		return s.acceptPromise(conn, hello, peer)
	case hello.PostCopy:
		return s.fetchMemory(conn, hello, peer)
	}
	broken, err := s.accept(conn, hello, peer)
	if broken != nil {
		err = broken.Continue(conn)
	}
	return err
}

// accept takes the first connection of a reservation. For a later one, it returns the page stream to continue.
func (s *session) accept(conn net.Conn, hello wire.Hello, peer string) (*resumable.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	first, again := matches(s.token, hello.Token), matches(s.resumeKey, hello.Token) // a recovered session has neither
	switch e := &s.entry; {
	case e.Side != migrate.SideTarget || e.Epoch != hello.Epoch || !first && !again:
		return nil, errNoReservation
	case e.Peer != peer:
		return nil, fmt.Errorf("the reservation is for %s, not for %s", e.Peer, peer)
	case again && !first && hello.Lane != 0:
		return s.pages.lane(hello.Lane, func() *resumable.Conn { return s.resumable(conn, nil) })
	case again && !first:
		return s.pages.Conn, nil
	case s.pages != nil || e.Phase != phaseReserved:
		return nil, errors.New("the reservation has already been used")
	}
	s.resumeKey, s.pages = hello.Key, newPageStream(s.resumable(conn, nil), s.table.Timing.Greeting)
	s.connections <- s.pages
	return nil, nil
}

func matches(secret, offered []byte) bool {
	return len(secret) > 0 && subtle.ConstantTimeCompare(secret, offered) == 1
}

// dial opens the page stream with the destination's single-use token. Reconnections use a key that the source chooses.
func (o *outgoing) dial(ctx context.Context, address string, token []byte) (net.Conn, error) {
	key := []byte(rand.Text())
	conn, err := o.dialWith(ctx, address, wire.Hello{Token: token, Key: key})
	if err != nil {
		return nil, err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.resumeKey = key
	continued := func(conn net.Conn, lane int) *resumable.Conn {
		return o.resumable(conn, func(ctx context.Context) (net.Conn, error) {
			conn, err := o.dialWith(ctx, address, wire.Hello{Token: key, Lane: lane})
			if errors.Is(err, unix.ECONNREFUSED) { // a reservation does not outlive its agent
				err = fmt.Errorf("%w: %w", resumable.ErrRefused, err)
			}
			return conn, err
		})
	}
	o.pages = newPageStream(continued(conn, 0), o.table.Timing.Greeting)
	o.pages.dial = func(ctx context.Context, lane int) (*resumable.Conn, error) {
		conn, err := o.dialWith(ctx, address, wire.Hello{Token: key, Lane: lane})
		if err != nil {
			return nil, err
		}
		return continued(conn, lane), nil
	}
	return o.pages, nil
}

// dialWith connects to the destination and sends a greeting for this attempt.
func (o *outgoing) dialWith(ctx context.Context, address string, hello wire.Hello) (net.Conn, error) {
	e := o.state()
	conn, err := o.table.Dial(ctx, e.Peer, address)
	if err != nil {
		return nil, err
	}
	hello.Migration, hello.Epoch = e.Migration, e.Epoch
	if e.Peer == o.table.Host {
		hello.Migration += migrate.LocalTargetSuffix
	}
	if err := wire.WriteHello(conn, hello); err != nil {
		conn.Close()
		return nil, fmt.Errorf("handshake with the agent on %s: %w", e.Peer, err)
	}
	return conn, nil
}

// frozenReconnectTimeout is how long a frozen process waits for a broken page stream: enough to dial once more.
const frozenReconnectTimeout = time.Second

func (s *session) setReconnectTimeout(d time.Duration) {
	if s.pages != nil {
		s.pages.SetPatience(d)
	}
}

func (s *session) resumable(conn net.Conn, redial func(context.Context) (net.Conn, error)) *resumable.Conn {
	return resumable.New(conn, resumable.Config{
		Redial: redial, Patience: s.table.Timing.Broken, Greeting: s.table.Timing.Greeting,
		Resumed: func(cause error, resent uint64) {
			s.log.Warn("page stream reconnected", logline.KeyReason, cause, "bytes_again", resent)
		},
	})
}
