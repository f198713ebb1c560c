package netsock

import (
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
)

func TestCountIdle(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server := netip.MustParseAddrPort(listener.Addr().String())
	open := &tcprepair.Socket{Local: netip.MustParseAddrPort(client.LocalAddr().String()), Remote: server}
	closed := &tcprepair.Socket{Local: server, Remote: netip.MustParseAddrPort("127.0.0.1:1")}
	all := slices.Concat(slices.Repeat([]image.EarlyConnection{{TCP: open}}, 300), slices.Repeat([]image.EarlyConnection{{TCP: closed}}, 100))

	const period = 200 * time.Millisecond
	for deadline := time.Now().Add(testenv.Timeout); CountIdle(all, period) != 300; <-time.After(period / 4) {
		if time.Now().After(deadline) {
			t.Fatalf("%d connections are idle, want 300", CountIdle(all, period))
		}
	}
	written := time.Now()
	if _, err := client.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	// After a long enough delay the connection is rightly idle again.
	if got := CountIdle(all, period); got != 0 && time.Since(written) < period/2 {
		t.Errorf("%d connections are idle right after a write", got)
	}
	if got := CountIdle(all, time.Hour); got != 0 {
		t.Errorf("%d new connections have been idle for an hour", got)
	}
	if got := CountConnections(&image.Image{Files: []image.File{{}, {TCP: open}, {TCP: &tcprepair.Socket{Local: server}}}}); got != 1 {
		t.Errorf("%d connections, want 1", got)
	}
}
