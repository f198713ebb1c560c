package worker

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// Mute stops ARP replies in the network namespace of the calling thread, until a worker commits.
func Mute() error { return setARP(false, nil) }

// setARP turns ARP replies on or off. Addresses after the first may belong to another container
// on this bridge, so they are never announced (Documentation/networking/ip-sysctl.rst).
func setARP(answer bool, addresses []netip.Prefix) error {
	ignore, announce := "8", "0"
	switch {
	case answer && len(addresses) > 1:
		ignore, announce = "1", "2"
	case answer:
		ignore = "0"
	}
	const dir = "/proc/sys/net/ipv4/conf/all/"
	return errors.Join(os.WriteFile(dir+"arp_announce", []byte(announce), 0), os.WriteFile(dir+"arp_ignore", []byte(ignore), 0))
}

// retain puts a container's earlier addresses on its loopback device, for the sockets that are bound to them.
func retain(addresses []netip.Prefix) error {
	for _, p := range addresses {
		if err := netlink.AddrReplace(onLoopback(p)); err != nil {
			return fmt.Errorf("keeping the address %v: %w", p.Addr(), err)
		}
	}
	return nil
}

func onLoopback(p netip.Prefix) (netlink.Link, *netlink.Addr) {
	const loopbackIndex = 1
	return &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: loopbackIndex}},
		&netlink.Addr{IPNet: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(32, 32)}}
}

// obsolete returns the earlier addresses that no socket of a final image uses, and that would hide another container on this bridge.
func obsolete(m *image.Image, addresses []netip.Prefix) []netip.Prefix {
	used := make(map[netip.Addr]bool)
	for i := range m.Files {
		if s := m.Files[i].TCP; s != nil {
			used[s.Local.Addr().Unmap()] = true
		}
	}
	for _, e := range m.Workload.Network.NAT { // includes accept queues and orphans
		used[e.Local.Addr()] = true
	}
	return slices.DeleteFunc(slices.Clone(addresses[1:]), func(p netip.Prefix) bool { return used[p.Addr()] || !addresses[0].Contains(p.Addr()) })
}

// disconnect takes down the device with an address, so that the old copy sends nothing more.
func disconnect(p netip.Prefix) error {
	all, err := dump.Addresses(unix.AF_INET)
	for _, a := range all {
		if a.IP.Equal(p.Addr().AsSlice()) {
			err = errors.Join(err, netlink.LinkSetDown(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: a.LinkIndex}}))
		}
	}
	return err
}

// AddressesHere returns the addresses that a container needs on a host that has given its interface
// the address given: that one, the source's, and older ones that connections still use.
func AddressesHere(m *image.Image, given netip.Prefix) []netip.Prefix {
	all := []netip.Prefix{given}
	for i, p := range m.Workload.Network.Addresses {
		used := slices.ContainsFunc(hostnet.Connected(m), func(f hostnet.Flow) bool { return f.Local.Addr() == p.Addr() })
		if p.Addr() != given.Addr() && (i == 0 || used) {
			all = append(all, netip.PrefixFrom(p.Addr(), 32))
		}
	}
	return all
}

// Renumber fits an image to the result of AddressesHere. A connection at an earlier address keeps it, and
// gets a NAT entry inside the container that translates it to the first.
func Renumber(m *image.Image, addresses []netip.Prefix) error {
	here := addresses[0].Addr()
	for i := range m.Files {
		var local netip.AddrPort
		if f := &m.Files[i]; f.UDP != nil {
			local = f.UDP.Local
		} else if f.TCP != nil && f.TCP.State == tcprepair.Listen {
			local = f.TCP.Local
		}
		if a := local.Addr().Unmap(); a != here && slices.ContainsFunc(m.Workload.Network.Addresses, func(p netip.Prefix) bool { return p.Addr() == a }) {
			return fmt.Errorf("a socket is bound to %v, but the container's address on the destination is %v", local, here)
		}
	}
	m.Addresses, m.Tracked = addresses, nil
	for _, e := range m.Workload.Network.NAT {
		if e.Local.Addr() != here {
			m.Tracked = append(m.Tracked, image.Tracked{
				Local: e.Local, Remote: e.Remote, WireLocal: netip.AddrPortFrom(here, e.Local.Port()), WireRemote: e.Remote, Inbound: e.Inbound,
			})
		}
	}
	return nil
}
