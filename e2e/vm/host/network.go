package main

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The client has the newer host's network card, and connects that host to it:
//
//	host-a: eth0 ══ port ─┐
//	                      ├─ bridge: the client
//	host-b: eth0 ── eth0 ─┘

var (
	clientAddress  = netip.MustParseAddr("10.77.0.200")
	serviceAddress = netip.MustParseAddr("10.77.0.100")
)

const prefixBits = 24

// address is the one that the lab's plan gives to a host: the first has 10.77.0.1.
func address(host string) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 77, 0, host[len(host)-1] - 'a' + 1})
}

// configure gives an interface an address and sets it up.
func configure(name string, a netip.Addr) error {
	device, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	return errors.Join(netlink.AddrAdd(device, &netlink.Addr{IPNet: &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(prefixBits, 32)}}), netlink.LinkSetUp(device))
}

// startClient starts the client and gives it its interfaces. The end of its input tells it that they are there.
func startClient() error {
	cmd := exec.Command(program("e2e/vm/host"), "client")
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET}
	input, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	defer input.Close()
	if err := cmd.Start(); err != nil {
		return err
	}
	card, err := netlink.LinkByName("eth0")
	if err != nil {
		return err
	}
	if err := netlink.LinkSetNsPid(card, cmd.Process.Pid); err != nil {
		return err
	}
	return netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0"}, PeerName: "port", PeerNamespace: netlink.NsPid(cmd.Process.Pid)})
}

// bridge joins the client's interfaces.
func bridge() error {
	b := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "bridge"}}
	if err := netlink.LinkAdd(b); err != nil {
		return err
	}
	for _, name := range []string{"eth0", "port"} {
		port, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		if err := errors.Join(netlink.LinkSetMaster(port, b), netlink.LinkSetUp(port)); err != nil {
			return err
		}
	}
	return configure(b.Name, clientAddress)
}
