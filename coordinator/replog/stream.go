package replog

import (
	"crypto/tls"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/trust"
)

// stream is raft's way to its peers: TLS in both directions, coordinators only.
// The handshake is over before raft sees a connection, so that a stranger who
// connects and says nothing holds no goroutine of raft's.
type stream struct {
	*trust.Gate
	client *tls.Config

	mu    sync.Mutex
	conns map[*streamConn]struct{} // all that are open; nil after Close
}

// A streamConn is closed with its stream. raft itself would leave connections
// open that a peer has made, and those that it has made and keeps for later.
type streamConn struct {
	net.Conn
	stream *stream
}

func (c *streamConn) Close() error {
	c.stream.mu.Lock()
	delete(c.stream.conns, c)
	c.stream.mu.Unlock()
	return c.Conn.Close()
}

// keep makes a connection one of the stream's.
func (s *stream) keep(conn net.Conn) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns == nil {
		conn.Close()
		return nil, net.ErrClosed
	}
	c := &streamConn{conn, s}
	s.conns[c] = struct{}{}
	return c, nil
}

func (s *stream) closeConns() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		c.Conn.Close()
	}
	s.conns = nil
}

var _ raft.StreamLayer = (*stream)(nil)

func newStream(l net.Listener, c *trust.Credentials, logger *slog.Logger) *stream {
	allow := trust.AllowRoles(trust.RoleCoordinator)
	return &stream{Gate: c.NewGate(l, c.Server(allow), logline.Refused(logger, "raft")), client: c.Client(allow), conns: map[*streamConn]struct{}{}}
}

// Accept returns the next peer that has proved to be a coordinator.
func (s *stream) Accept() (net.Conn, error) {
	conn, err := s.Gate.Accept()
	if err != nil {
		return nil, err
	}
	return s.keep(conn)
}

// Close may be called twice: by raft's transport and by whoever made s.
func (s *stream) Close() error {
	defer s.closeConns()
	return s.Gate.Close()
}

func (s *stream) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: timeout}, "tcp", string(address), s.client)
	if err != nil {
		return nil, err
	}
	return s.keep(conn)
}
