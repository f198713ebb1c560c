package netsock

import (
	"net/netip"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// What was made ahead of the freeze is taken if nothing has changed since, and is in nobody's way otherwise.
func TestEarlyConnections(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	here, elsewhere := netip.MustParseAddrPort("127.0.9.1:7001"), netip.MustParseAddrPort("127.0.8.1:7001")
	connection := func(local netip.AddrPort, port uint16) *tcprepair.Socket {
		return &tcprepair.Socket{
			State: tcprepair.Established, Local: local, Remote: netip.AddrPortFrom(netip.MustParseAddr("127.0.9.2"), port),
			Receive: tcprepair.Queue{Seq: 1000}, Send: tcprepair.Queue{Seq: 2000}, Timestamp: 3000,
			Window:     tcprepair.Window{SendWL1: 1000, SendWindow: 500, MaxWindow: 500, ReceiveWindow: 500, ReceiveWindowT: 1000},
			Negotiated: tcprepair.Negotiated{MSS: 1000, Timestamps: true},
		}
	}
	sent := &image.Early{}
	for i, local := range []netip.AddrPort{here, here, here, elsewhere} {
		sent.Connections = append(sent.Connections, image.EarlyConnection{Flags: unix.O_RDWR | unix.O_NONBLOCK, TCP: connection(local, uint16(i+1))})
	}
	payload, err := sent.Encode()
	if err != nil {
		t.Fatal(err)
	}
	seen, err := image.DecodeEarly(payload)
	if err != nil {
		t.Fatal(err)
	}
	var early EarlyConnections
	defer early.Close()
	if err := early.Make(seen, []netip.Prefix{netip.PrefixFrom(here.Addr(), 32)}); err != nil {
		t.Fatal(err)
	}
	changed := connection(here, 2)
	changed.Receive.Seq++
	m := &image.Image{Files: []image.File{{Early: 1, TCP: connection(here, 1)}, {TCP: changed}, {Early: 4, TCP: connection(elsewhere, 4)}}}
	if err := early.Keep(m); err != nil {
		t.Fatal(err)
	}
	restorer := &tcprepair.Restorer{}
	check := func(what string, s *tcprepair.Socket, since uint32, fd int, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		is, err := tcprepair.Dump(fd)
		if err != nil || is.Local != s.Local || is.Remote != s.Remote || is.Receive.Seq != s.Receive.Seq || is.Window != s.Window || int32(is.Timestamp-s.Timestamp-since) < 0 {
			t.Errorf("%s is %+v, %v", what, is, err)
		}
	}
	made := early.made[0].fd
	fd, err := early.take(restorer, &m.Files[0], 100_000)
	if fd != made {
		t.Error("one that is as it was is made again")
	}
	check("one that is as it was", m.Files[0].TCP, 100_000, fd, err)
	if fd, err = restorer.Restore(changed, true); err == nil {
		defer unix.Close(fd)
	}
	check("one that has heard something", changed, 0, fd, err)
	fd, err = early.take(restorer, &m.Files[2], 100_000)
	check("one that could not be made ahead", m.Files[2].TCP, 100_000, fd, err)
	if err := early.Close(); err != nil {
		t.Error(err)
	}
	if fd, err = restorer.Restore(m.Files[0].TCP, true); err == nil {
		defer unix.Close(fd)
	}
	check("one that was closed with all", m.Files[0].TCP, 0, fd, err)
}
