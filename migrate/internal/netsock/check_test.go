package netsock

import (
	"net"
	"net/netip"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/tcprepair"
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
