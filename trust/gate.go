package trust

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"
)

// How long a peer may take to prove who it is, and how many may try at once.
const (
	handshakeTimeout = 10 * time.Second
	maxHandshakes    = 512
)

// maxPeerConns is how many connections the holders of one name may have open by one gate. Each costs a descriptor and buffers.
const maxPeerConns = 1024

// A Gate is a listener whose connections have proved who they are: each is a [*tls.Conn] after its handshake. Until then it is
// in a [Lobby]. Who has a certificate gets so many connections and no more.
type Gate struct {
	listener net.Listener
	config   *tls.Config
	refused  func(net.Addr, error)
	ready    chan net.Conn
	bearers  bool // see NewBearerGate

	credentials *Credentials // nil: revocations leave connections open

	ctx     context.Context // ends with Close
	cancel  context.CancelFunc
	running sync.WaitGroup

	lobby Lobby
	mu    sync.Mutex
	open  map[Identity]int
	peers map[*countedConn]*x509.Certificate
}

var _ net.Listener = (*Gate)(nil)

// NewGate takes a listener over. refused, which may be nil, is told of those who have not got in, from any goroutine.
func NewGate(l net.Listener, config *tls.Config, refused func(net.Addr, error)) *Gate {
	return (&Gate{listener: l, config: config, refused: refused}).start()
}

// NewBearerGate is for peers who show no certificate, and prove who they are by what they say first. Their connections are handed on
// after the handshake, but count as strangers', and are closed as those are, until [Vouch] is called.
func NewBearerGate(l net.Listener, config *tls.Config, refused func(net.Addr, error)) *Gate {
	return (&Gate{listener: l, config: config, refused: refused, bearers: true}).start()
}

func (g *Gate) start() *Gate {
	g.ready, g.open, g.lobby.Room = make(chan net.Conn), make(map[Identity]int), maxHandshakes
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.running.Go(g.accept)
	return g
}

func (g *Gate) accept() {
	for {
		conn, err := g.listener.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			g.cancel()
			return
		case err != nil: // out of descriptors, most likely: others will be closed
			select {
			case <-g.ctx.Done():
				return
			case <-time.After(100 * time.Millisecond):
			}
		default:
			g.lobby.Enter(conn)
			g.running.Go(func() { g.prove(conn) })
		}
	}
}

func (g *Gate) prove(raw net.Conn) {
	ctx, cancel := context.WithTimeout(g.ctx, handshakeTimeout)
	defer cancel()
	counted := &countedConn{Conn: raw, gate: g, known: make(chan struct{})}
	if err := g.handOn(ctx, tls.Server(counted, g.config), counted.known); err != nil {
		if g.refused != nil && g.ctx.Err() == nil {
			g.refused(raw.RemoteAddr(), err)
		}
		counted.Close()
	}
}

// handOn returns nil when the connection is somebody else's to close.
func (g *Gate) handOn(ctx context.Context, conn *tls.Conn, known <-chan struct{}) error {
	if err := conn.HandshakeContext(ctx); err != nil {
		return err
	}
	if !g.bearers {
		peer, err := Peer(conn.ConnectionState())
		if err != nil {
			return err
		}
		if err := cmp.Or(Vouch(conn, peer), g.track(conn)); err != nil {
			return err
		}
	}
	select {
	case g.ready <- conn:
	case <-g.ctx.Done():
		return net.ErrClosed
	}
	if !g.bearers {
		return nil
	}
	select {
	case <-known:
		return nil
	case <-ctx.Done():
		return errors.New("the client did not authenticate in time")
	}
}

// Vouch says whose a connection is that a gate has handed on: it counts as his until it is closed. The error is that he has too many.
// Only the first call for a connection does anything.
func Vouch(conn *tls.Conn, peer Identity) error {
	c := conn.NetConn().(*countedConn)
	g := c.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	if c.isKnown() {
		return nil
	}
	if g.open[peer] == maxPeerConns {
		return fmt.Errorf("%s has reached the limit of %d connections", peer, maxPeerConns)
	}
	g.open[peer]++
	c.peer = &peer
	c.knowLocked()
	return nil
}

// A countedConn is among those that prove themselves, then among its peer's, and when it is closed nowhere.
type countedConn struct {
	net.Conn
	gate  *Gate
	known chan struct{} // closed when it is vouched for, or closed itself
	peer  *Identity     // among whose it counts; guarded by the gate's mu
}

func (c *countedConn) isKnown() bool {
	select {
	case <-c.known:
		return true
	default:
		return false
	}
}

func (c *countedConn) knowLocked() {
	c.gate.lobby.Leave(c.Conn)
	close(c.known)
}

func (c *countedConn) Close() error {
	g := c.gate
	g.mu.Lock()
	if !c.isKnown() {
		c.knowLocked()
	}
	delete(g.peers, c)
	if c.peer != nil {
		if g.open[*c.peer]--; g.open[*c.peer] == 0 {
			delete(g.open, *c.peer)
		}
		c.peer = nil
	}
	g.mu.Unlock()
	return c.Conn.Close()
}

// Transport is what the listener has accepted for a connection that a gate has handed on.
func Transport(conn *tls.Conn) net.Conn { return conn.NetConn().(*countedConn).Conn }

// Accept returns the next peer that is allowed in. Its only error is [net.ErrClosed].
func (g *Gate) Accept() (net.Conn, error) {
	select {
	case conn := <-g.ready:
		return conn, nil
	case <-g.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close closes the listener and the connections that nobody has accepted yet. It may be repeated.
func (g *Gate) Close() error {
	g.cancel()
	err := g.listener.Close()
	g.running.Wait()
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// Addr is that of the listener.
func (g *Gate) Addr() net.Addr { return g.listener.Addr() }
