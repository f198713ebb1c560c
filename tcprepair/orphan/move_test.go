package orphan

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// deafen makes a socket lose every segment, or no more.
func deafen(t *testing.T, fd int, on bool) {
	t.Helper()
	drop := []unix.SockFilter{{Code: unix.BPF_RET | unix.BPF_K}}
	err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &drop[0]})
	if !on {
		err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// What a program has written before it closed a connection arrives, also if the connection moves in between, and then comes the end.
func TestMove(t *testing.T) {
	for _, at := range []string{"127.0.0.1", "::1"} {
		for _, bytes := range []int{0, 10, 5 << 20} {
			for _, half := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/%d/%v", at, bytes, half), func(t *testing.T) { testMove(t, at, bytes, half) })
			}
		}
	}
}

func testMove(t *testing.T, at string, bytes int, half bool) {
	inettest.EnterNetwork(t)
	r, err := NewReader()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	l, err := net.Listen("tcp", net.JoinHostPort(at, "0"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	file, err := client.(*net.TCPConn).File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	fd := int(file.Fd())
	if half { // the client has ended first
		if err := client.(*net.TCPConn).CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if _, err := server.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Fatal(err)
		}
	}
	if bytes < 1000 {
		deafen(t, fd, true) // or all would have come by now
	}
	if err := server.(*net.TCPConn).SetWriteBuffer(8 << 20); err != nil {
		t.Fatal(err)
	}
	sent := make([]byte, bytes)
	for i := range sent {
		sent[i] = byte(rand.Uint32())
	}
	if _, err := server.Write(sent); err != nil {
		t.Fatal(err)
	}
	if err := server.Close(); err != nil {
		t.Fatal(err)
	}
	hear := inettest.Silence(t, tcprepair.Priority) // a delayed acknowledgement would shorten the queue, or be answered with a reset
	var all []*tcprepair.Socket
	for deadline := time.Now().Add(testenv.Timeout); len(all) != 1; <-time.After(time.Millisecond) { // it may be sending
		if all, err = r.List([]netip.Addr{netip.MustParseAddr(at)}, bytes); err != nil || time.Now().After(deadline) {
			t.Fatalf("listed are %v, %v", all, err)
		}
	}
	if none, err := r.List([]netip.Addr{netip.MustParseAddr("10.0.0.1")}, bytes); err != nil || len(none) > 0 {
		t.Errorf("at another address there are %v, %v", none, err)
	}
	if queued := len(all[0].Send.Data); queued > 0 {
		if none, err := r.List([]netip.Addr{netip.MustParseAddr(at)}, queued-1); err != nil || len(none) > 0 {
			t.Errorf("with less than it has to send there are %v, %v", none, err)
		}
	}
	if err := Destroy([]Ends{{all[0].Local, all[0].Remote}}); err != nil {
		t.Fatal(err)
	}
	if none, err := r.List([]netip.Addr{netip.MustParseAddr(at)}, bytes); err != nil || len(none) > 0 {
		t.Errorf("destroyed, there are still %v, %v", none, err)
	}
	restorer, err := tcprepair.NewRestorer()
	if err != nil {
		t.Fatal(err)
	}
	abroad := *all[0]
	abroad.IPv6, abroad.Options, abroad.Local, abroad.Remote = true, nil, netip.MustParseAddrPort("[fd00::1]:1"), netip.MustParseAddrPort("[fd00::2]:2")
	if err := restorer.RestoreClosed(&abroad); !errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, tcprepair.ErrConnected) {
		t.Errorf("restored where its address is not: %v", err)
	}
	if err := restorer.RestoreClosed(all[0]); err != nil {
		t.Fatal(err)
	}
	if err := restorer.RestoreClosed(all[0]); !errors.Is(err, tcprepair.ErrConnected) { // an agent that takes over does not know
		t.Errorf("restored once more: %v", err)
	}
	hear()
	deafen(t, fd, false)
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if again, err := net.Listen("tcp", l.Addr().String()); err != nil {
		t.Errorf("its port is not free for the next server: %v", err)
	} else {
		defer again.Close()
	}
	if err := client.SetReadDeadline(time.Now().Add(testenv.Timeout)); err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(client)
	if err != nil || string(got) != string(sent) {
		t.Errorf("%d bytes of %d arrive, %v", len(got), len(sent), err)
	}
}
