// Package transport makes the mutually authenticated TLS connections between agents, which carry pages, relayed
// streams and path probes. It knows nothing of their content. Any goroutine may call it.
package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/trust"
)

// tuned uses full-size records from the start, because nothing waits for the first bytes of a page.
func tuned(c *tls.Config) *tls.Config {
	c.DynamicRecordSizingDisabled = true
	return c
}

// Serve passes each authenticated connection, with the name of its host, to handle. It closes the connection if that fails.
func Serve(d *daemon.Daemon, l net.Listener, c *trust.Credentials, handle func(conn net.Conn, host string) error) {
	refused := logline.Refused(d.Log, "pages")
	gate := c.NewGate(l, tuned(c.Server(trust.AllowRoles(trust.RoleAgent))), refused)
	d.Closers.Push("pages", gate.Close)
	serve := func(conn *tls.Conn) error {
		id, err := trust.Peer(conn.ConnectionState())
		if err := cmp.Or(setTimeouts(trust.Transport(conn)), err); err != nil {
			return err
		}
		return handle(conn, id.Name)
	}
	d.Tasks.Go(func() {
		for conn, err := gate.Accept(); err == nil; conn, err = gate.Accept() {
			d.Tasks.Go(func() {
				if err := serve(conn.(*tls.Conn)); err != nil {
					refused(conn.RemoteAddr(), err)
					conn.Close()
				}
			})
		}
	})
}

// A Dialer connects to other agents.
type Dialer struct {
	Credentials *trust.Credentials
	Timeout     time.Duration
}

// Dial connects to the page listener of a host.
func (d Dialer) Dial(ctx context.Context, host, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, d.Timeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("connecting to the agent on %s: %w", host, err)
	}
	secured := coalescedClient(conn, tuned(d.Credentials.Client(trust.AllowOnly(trust.Identity{Role: trust.RoleAgent, Name: host}))))
	if err = setTimeouts(conn); err == nil {
		err = secured.HandshakeContext(ctx)
	}
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("connecting to the agent on %s: %w", host, err)
	}
	return secured, nil
}

// ackTimeout is how long data may stay unacknowledged, or the peer's window closed. By default, a host that
// is cut off is noticed after a quarter of an hour (tcp(7), tcp_retries2), and a process would be frozen as long.
const ackTimeout = 10 * time.Second

// setTimeouts makes a connection fail after ackTimeout.
func setTimeouts(conn net.Conn) error {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return fmt.Errorf("%T is not a TCP connection", conn)
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	var optErr error
	err = raw.Control(func(fd uintptr) {
		optErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(ackTimeout.Milliseconds()))
	})
	if err := errors.Join(err, optErr); err != nil {
		return fmt.Errorf("setting TCP timeouts: %w", err)
	}
	// The side that only reads needs keepalive probes.
	return tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: ackTimeout / 2, Interval: time.Second, Count: 5})
}
