package member

import (
	"bytes"
	"errors"
	"log"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/pagurus-project/pagurus/trust"
)

// maxStreams is how many connections others may have open. Each is over in milliseconds, or at tcpTimeout.
const maxStreams = 32

// A transport is memberlist's own, behind a screen.
type transport struct {
	*memberlist.NetTransport
	open    func() // lets in what comes from then on
	screen  screen
	lobby   trust.Lobby
	packets chan *memberlist.Packet
	streams chan net.Conn
	stop    chan struct{}
	passing sync.WaitGroup
}

var _ memberlist.NodeAwareTransport = (*transport)(nil)

// newTransport listens by TCP and UDP; with a port of zero at one that is free for both.
func newTransport(at netip.AddrPort, key []byte, logger *log.Logger) (_ *transport, err error) {
	t := &transport{lobby: trust.Lobby{Room: maxStreams}, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), stop: make(chan struct{})}
	if t.screen, err = newScreen(key); err != nil {
		return nil, err
	}
	for range 10 {
		t.NetTransport, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{at.Addr().String()}, BindPort: int(at.Port()), Logger: logger})
		if err == nil || at.Port() != 0 {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	t.open = sync.OnceFunc(func() { t.listen(logger) })
	return t, nil
}

func (t *transport) listen(logger *log.Logger) {
	t.passing.Go(func() {
		pass(t.NetTransport.PacketCh(), t.packets, t.stop, func(p *memberlist.Packet) (*memberlist.Packet, bool) {
			err := t.screen.packet(p.Buf)
			if err != nil {
				logger.Printf("[WARN] dropped a datagram from %v: %v", p.From, err)
			}
			return p, err == nil
		})
	})
	t.passing.Go(func() {
		busy := make(chan struct{}, maxStreams) // what has come by one that had to give way is still in memory
		pass(t.NetTransport.StreamCh(), t.streams, t.stop, func(conn net.Conn) (net.Conn, bool) {
			t.lobby.Enter(conn)
			busy <- struct{}{}
			return &stream{Conn: conn, screen: t.screen, done: sync.OnceFunc(func() { t.lobby.Leave(conn); <-busy })}, true
		})
	})
}

// pass hands on what a filter makes of what comes, until stop is closed.
func pass[T any](from <-chan T, to chan<- T, stop <-chan struct{}, filter func(T) (T, bool)) {
	for {
		select {
		case v := <-from:
			if v, ok := filter(v); ok {
				to <- v // memberlist listens until Shutdown has returned
			}
		case <-stop:
			return
		}
	}
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *transport) StreamCh() <-chan net.Conn           { return t.streams }

func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	conn, err := t.NetTransport.DialAddressTimeout(a, timeout)
	if err != nil {
		return nil, err
	}
	return &stream{Conn: conn, screen: t.screen, done: func() {}}, nil
}

func (t *transport) Shutdown() error {
	t.open() // what has come has to go somewhere
	err := t.NetTransport.Shutdown()
	close(t.stop)
	t.passing.Wait()
	return err
}

// A stream is a connection of which nothing is read before all has been looked at.
type stream struct {
	net.Conn
	screen  screen
	done    func()        // when it is closed
	message *bytes.Reader // nil: it has not been looked at yet
	refused error         // what follows it
}

func (s *stream) Read(p []byte) (int, error) {
	if s.message == nil {
		var m []byte
		if m, s.refused = s.screen.stream(s.Conn); errors.Is(s.refused, errSeal) {
			m = []byte{encryptMsg} // memberlist answers then, and who has another key finds out by that
		}
		s.message = bytes.NewReader(m)
	}
	if s.refused != nil && s.message.Len() == 0 {
		return 0, s.refused
	}
	return s.message.Read(p)
}

func (s *stream) Close() error {
	s.done()
	return s.Conn.Close()
}
