package netsock

import (
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

// TestBoundToDevice handles a socket goes to a host that has the device that it is bound to, and that has, or reaches, its
// address by that.
func TestBoundToDevice(t *testing.T) {
	kindtest.EnterWired(t)
	for _, test := range []struct {
		local, device string
		code          migrate.Code
		text          string
	}{
		{"10.9.0.1", "", "", ""},
		{"10.9.0.1", "wire", "", ""},
		{"10.9.0.7", "wire", "", ""}, // a service address, or another host's own
		{"127.0.0.1", "lo", "", ""},
		{"10.9.0.1", "missing", migrate.CodeDescriptor, "network interface missing"},
		{"10.9.0.1", "other", migrate.CodeDescriptor, "10.9.0.1: the destination uses wire"},
		{"10.9.0.7", "other", migrate.CodeDescriptor, "10.9.0.7: the destination uses wire"},
		{"10.8.0.1", "wire", migrate.CodeDescriptor, "10.8.0.1"}, // which nobody reaches
	} {
		s := &tcprepair.Socket{State: tcprepair.Established, Local: netip.AddrPortFrom(netip.MustParseAddr(test.local), 7000)}
		s.Options = []inet.Option{{Level: unix.SOL_SOCKET, Name: unix.SO_BINDTODEVICE, Value: []byte(test.device)}}
		c := &kind.Check{Findings: &kind.Findings{}, Image: &image.Image{}}
		TCP.Check(c, &image.File{Kind: image.FileTCP, TCP: s})
		kindtest.OnlyBlocker(t, c.Blockers, test.code, test.text)
	}
}

// A socket whose program chooses among those of its port does not join others.
func TestSteeredAmongStrangers(t *testing.T) {
	inettest.EnterNetwork(t)
	s := &tcprepair.Socket{State: tcprepair.Listen, Local: netip.MustParseAddrPort("127.0.0.1:7000")}
	s.Options = []inet.Option{{Level: unix.SOL_SOCKET, Name: unix.SO_REUSEPORT, Value: []byte{1, 0, 0, 0}}}
	stranger, err := tcprepair.Restore(s, false)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(stranger)
	for _, code := range []migrate.Code{"", migrate.CodeAddressTaken} {
		c := &kind.Check{Findings: &kind.Findings{}, Image: &image.Image{}}
		TCP.Check(c, &image.File{Kind: image.FileTCP, TCP: s})
		kindtest.OnlyBlocker(t, c.Blockers, code, "in use")
		s.Options = append(s.Options, inet.Option{Level: unix.SOL_SOCKET, Name: unix.SO_ATTACH_REUSEPORT_CBPF, Value: make([]byte, 12)})
	}
}

// The host has to have the congestion control of a connection.
func TestCongestionControl(t *testing.T) {
	for name, code := range map[string]migrate.Code{"reno": "", "cubic": "", "invented": migrate.CodeDescriptor} {
		s := &tcprepair.Socket{Options: []inet.Option{{Level: unix.SOL_TCP, Name: unix.TCP_CONGESTION, Value: []byte(name)}}}
		c := &kind.Check{Findings: &kind.Findings{}, Image: &image.Image{Files: []image.File{{Kind: image.FileTCP, TCP: s}}}}
		CheckCongestionControl(c)
		kindtest.OnlyBlocker(t, c.Blockers, code, name)
	}
}
