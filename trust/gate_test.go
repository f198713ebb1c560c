package trust

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

// A flood of strangers who say nothing neither keeps out a peer who comes later, nor one from elsewhere who is slow.
func TestGate(t *testing.T) {
	a := authority(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	gate := NewGate(l, credentials(t, a, RoleAgent, "host-a").Server(AllowRoles(RoleCoordinator)), nil)
	defer gate.Close()
	dial := func(from byte) net.Conn {
		conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, from)}}).Dial("tcp", gate.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	slow, first := dial(2), dial(1)
	for range maxHandshakes {
		dial(1)
	}
	_ = first.SetReadDeadline(time.Now().Add(handshakeTimeout / 2))
	if _, err := first.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the oldest stranger reads %v", err)
	}
	for _, peer := range []struct {
		conn net.Conn
		role Role
	}{{dial(1), RoleViewer}, {slow, RoleCoordinator}, {dial(1), RoleCoordinator}} {
		if err := tls.Client(peer.conn, credentials(t, a, peer.role, "one").Client(AllowRoles(RoleAgent))).Handshake(); err != nil {
			t.Fatal(err)
		}
		if peer.role != RoleCoordinator {
			continue
		}
		conn, err := gate.Accept()
		if err != nil || conn.RemoteAddr().String() != peer.conn.LocalAddr().String() {
			t.Fatalf("%v gets in instead of %v: %v", conn.RemoteAddr(), peer.conn.LocalAddr(), err)
		}
		conn.Close()
	}
	if err := errors.Join(gate.Close(), gate.Close()); err != nil {
		t.Error(err)
	}
	if _, err := gate.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("when it is closed: %v", err)
	}
}

// Who has a certificate gets so many connections, and others get theirs all the same.
func TestGateCounts(t *testing.T) {
	a := authority(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	refused := make(chan error, 1)
	gate := NewGate(l, credentials(t, a, RoleAgent, "host-a").Server(AllowRoles(RoleAgent)), func(_ net.Addr, err error) { refused <- err })
	defer gate.Close()
	greedy, other := credentials(t, a, RoleAgent, "host-b"), credentials(t, a, RoleAgent, "host-c")
	gate.mu.Lock()
	gate.open[greedy.Self()] = maxPeerConns - 1
	gate.mu.Unlock()
	enter := func(who *Credentials) (net.Conn, error) {
		conn, err := tls.Dial("tcp", gate.Addr().String(), who.Client(AllowRoles(RoleAgent)))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		select {
		case in := <-gate.ready:
			t.Cleanup(func() { in.Close() })
			return in, nil
		case err := <-refused:
			return nil, err
		}
	}
	last, err := enter(greedy)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := enter(greedy); err == nil {
		t.Error("one more gets in")
	}
	if _, err := enter(other); err != nil {
		t.Error(err)
	}
	last.Close()
	if _, err := enter(greedy); err != nil {
		t.Error("when one is closed:", err)
	}
}
