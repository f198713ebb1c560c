package trust

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

// A handshake proves nothing at this gate: who has not been vouched for gives way as any stranger, and who has is counted.
func TestBearerGate(t *testing.T) {
	server := credentials(t, authority(t), RoleCoordinator, "one")
	config, err := BearerClient(server.files.CA)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	gate := NewBearerGate(l, server.BearerServer(), nil)
	defer gate.Close()
	enter := func() (outside, inside *tls.Conn) {
		outside, err := tls.Dial("tcp", gate.Addr().String(), config)
		if err != nil {
			t.Fatal(err)
		}
		in, err := gate.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { outside.Close(); in.Close() })
		return outside, in.(*tls.Conn)
	}
	eve := Identity{Role: RoleViewer, Name: "eve"}
	gate.mu.Lock()
	gate.open[eve] = maxPeerConns - 1
	gate.mu.Unlock()
	known, last := enter()
	if err := errors.Join(Vouch(last, eve), Vouch(last, eve)); err != nil {
		t.Fatal(err)
	}
	stranger, tooMany := enter()
	if Vouch(tooMany, eve) == nil {
		t.Error("one more gets in")
	}

	for range maxHandshakes {
		conn, err := net.Dial("tcp", gate.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
	_ = stranger.SetReadDeadline(time.Now().Add(handshakeTimeout / 2))
	if _, err := stranger.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the oldest stranger reads %v", err)
	}
	_, err = last.Write([]byte("x"))
	if got, readErr := io.ReadAll(io.LimitReader(known, 1)); err != nil || string(got) != "x" {
		t.Errorf("who is known reads %q: %v, %v", got, err, readErr)
	}
	last.Close()
	if _, next := enter(); Vouch(next, eve) != nil {
		t.Error("when one is closed no other gets in")
	}
}

// A token is shown to coordinators alone, also by who knows only names.
func TestTokensAreForCoordinators(t *testing.T) {
	a := authority(t)
	own, foreign := credentials(t, a, RoleCoordinator, "host-a"), credentials(t, authority(t), RoleCoordinator, "host-a")
	config, err := BearerClient(own.files.CA)
	if err != nil {
		t.Fatal(err)
	}
	for _, server := range []*Credentials{own, foreign, credentials(t, a, RoleAgent, "host-a")} {
		leaf := server.current().cert.Leaf
		if err := config.VerifyConnection(tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}); (err == nil) != (server == own) {
			t.Errorf("%s: %v", server.Self(), err)
		}
		if err := leaf.VerifyHostname(CoordinatorName); (err == nil) != (server.Self().Role == RoleCoordinator) {
			t.Errorf("%s, by name: %v", server.Self(), err)
		}
	}
}
