package netsock

import (
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/raw"
)

// A listener finds its address and port free at the destination, or is told what
// is in its way.
func TestCheckTCP(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := netip.MustParseAddrPort(listener.Addr().String())
	check := func(local netip.AddrPort, code migrate.Code, text string) {
		t.Helper()
		c := &kind.Check{Findings: &kind.Findings{}, Ctx: t.Context(), Image: &image.Image{}}
		TCP.Check(c, &image.File{Kind: image.FileTCP, TCP: &tcprepair.Socket{State: tcprepair.Listen, Local: local, Backlog: 5}})
		kindtest.OnlyBlocker(t, c.Blockers, code, text)
	}
	check(address, migrate.CodeAddressTaken, address.String())
	check(netip.MustParseAddrPort("192.0.2.1:80"), migrate.CodeAddressMissing, "192.0.2.1:80")
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	check(address, "", "")
}

// A raw socket has no SO_PEEK_OFF on any kernel. It stands for an option that only the source has.
func TestCheckOptions(t *testing.T) {
	testenv.Root(t)
	check := func(value []byte, code migrate.Code, text string) {
		t.Helper()
		s := &raw.Socket{Protocol: unix.IPPROTO_ICMP, Options: []inet.Option{{Level: unix.SOL_SOCKET, Name: unix.SO_PEEK_OFF, Value: value}}}
		c := &kind.Check{Findings: &kind.Findings{}, Ctx: t.Context(), Image: &image.Image{Files: []image.File{{Kind: image.FileRaw, Raw: s}}}}
		CheckOptions(c)
		kindtest.OnlyBlocker(t, c.Blockers, code, text)
	}
	check([]byte{0xff, 0xff, 0xff, 0xff}, "", "")
	check([]byte{0, 0, 0, 0}, migrate.CodeKernelFeature, "a raw socket uses SO_PEEK_OFF")
}
