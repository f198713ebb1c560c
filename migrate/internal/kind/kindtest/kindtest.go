package kindtest

import (
	"net"
	"runtime"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair/inet/inettest"
)

func OnlyBlocker(t *testing.T, all []migrate.Finding, code migrate.Code, text string) {
	t.Helper()
	switch {
	case code == "" && len(all) == 0:
	case len(all) != 1 || all[0].Code != code || !strings.Contains(all[0].Detail, text) || all[0].Hint == "":
		t.Errorf("blockers %v instead of %q with %q and a hint", all, code, text)
	}
}

func CheckOf(t *testing.T, carry migrate.CarryFiles, files ...image.File) *kind.Check {
	return &kind.Check{
		Findings: &kind.Findings{}, Ctx: t.Context(), Source: image.Host{BootID: "there"}, Host: image.Host{BootID: "here"},
		Image: &image.Image{Files: files, Pipes: []image.Pipe{{}}}, Digests: kind.NewDigests(), Carry: carry,
	}
}

// OwnSegments gives the test a namespace without System V shared memory. It ends with its thread.
func OwnSegments(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	if err := unix.Unshare(unix.CLONE_NEWIPC); err != nil {
		t.Fatal(err)
	}
}

// EnterWired gives the test a network with a device, wire, that has the address 10.9.0.1/24, and another one.
func EnterWired(t *testing.T) {
	t.Helper()
	inettest.EnterNetwork(t)
	inettest.AddPair(t, "wire", "other")
	wire, err := netlink.LinkByName("wire")
	if err == nil {
		err = netlink.AddrAdd(wire, &netlink.Addr{IPNet: &net.IPNet{IP: net.IPv4(10, 9, 0, 1), Mask: net.CIDRMask(24, 32)}})
	}
	if err != nil {
		t.Fatal(err)
	}
}
