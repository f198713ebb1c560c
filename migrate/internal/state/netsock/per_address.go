package netsock

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// A server such as BIND or ntpd has a listener for each address of its host, in place of one for the wildcard address.
// Those at addresses that stay are restored idle: they are bound, but nothing reaches them until the server returns.

// A serverPort is the port of a TCP listener or of an unconnected UDP socket.
type serverPort struct {
	number uint16
	udp    bool
}

func serverPortOf(f *image.File) (port serverPort, ok bool) {
	listens := f.TCP != nil && f.TCP.State == tcprepair.Listen || f.UDP != nil && !f.UDP.Remote.IsValid()
	return serverPort{LocalOf(f).Port(), f.UDP != nil}, listens && LocalOf(f).Port() != 0
}

// enumeratedPorts finds the ports whose addresses the program has taken from the host. It would not start on
// another host if they came from its configuration, as in "bind 127.0.0.1 192.0.2.1".
func enumeratedPorts(m *image.Image) map[serverPort]bool {
	follows := slices.ContainsFunc(m.Files, func(f image.File) bool {
		return f.Netlink != nil && f.Netlink.Protocol == unix.NETLINK_ROUTE && slices.Contains(f.Netlink.Groups, unix.RTNLGRP_IPV4_IFADDR)
	})
	ports := make(map[serverPort]bool)
	for i := range m.Files {
		if port, ok := serverPortOf(&m.Files[i]); ok {
			a := LocalOf(&m.Files[i]).Addr().Unmap()
			ports[port] = ports[port] || a == netip.IPv4Unspecified() && port.udp || a.Is6() && a.IsLinkLocalUnicast() || a.IsLoopback() && follows
		}
	}
	return ports
}

// IdleListeners lets the destination bind the listeners of enumerated ports without their addresses.
func IdleListeners(d *kind.TreeDump) error {
	if d.OwnNetwork {
		return nil
	}
	enumerated := enumeratedPorts(d.Image)
	var idle []string
	for i := range d.Image.Files {
		f := &d.Image.Files[i]
		port, ok := serverPortOf(f)
		a := LocalOf(f).Addr().Unmap()
		stays := ok && (a.IsGlobalUnicast() || a.IsLinkLocalUnicast()) && !isAlong(d, a) && d.Image.TunDeviceAt(a) == nil
		if stays && !f.Freebind && enumerated[port] {
			f.Freebind, idle = true, append(idle, LocalOf(f).String())
		}
	}
	if slices.Sort(idle); len(idle) > 0 {
		d.Warn(migrate.CodeAddressMissing, "have clients use a service address; reload the program if it does not find the destination's addresses by itself",
			"the program listens on each address of its host, and no longer serves these: %s", migrate.Clip(strings.Join(slices.Compact(idle), ", "), 300))
	}
	return nil
}

// perAddressListeners matches the listeners of ports that have an idle one. Like wildcard listeners, they claim no service address.
func perAddressListeners(m *image.Image) func(*image.File) bool {
	enumerated, idle := enumeratedPorts(m), make(map[serverPort]bool)
	for i := range m.Files {
		if port, ok := serverPortOf(&m.Files[i]); ok && m.Files[i].Freebind {
			idle[port] = enumerated[port]
		}
	}
	return func(f *image.File) bool {
		port, ok := serverPortOf(f)
		return ok && idle[port]
	}
}

// withoutPerAddress removes such listeners from the host's sockets of one protocol and family.
func withoutPerAddress(all []*netlink.Socket) []*netlink.Socket {
	listens := func(s *netlink.Socket) bool { return s.INode != 0 && s.ID.DestinationPort == 0 }
	ports := make(map[[2]uint32][]netip.Addr) // by port and user
	for _, s := range all {
		if key := [2]uint32{uint32(s.ID.SourcePort), s.UID}; listens(s) {
			ports[key] = append(ports[key], endpointOf(s.ID.Source, 0).Addr())
		}
	}
	return slices.DeleteFunc(all, func(s *netlink.Socket) bool {
		return listens(s) && hostnet.IsEachAddress(ports[[2]uint32{uint32(s.ID.SourcePort), s.UID}])
	})
}
