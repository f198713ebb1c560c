package tuntap

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/migrate/image"
)

func addressOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip) // nil gives the zero value
	return a.Unmap()
}

func prefixOf(n *net.IPNet) netip.Prefix {
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(addressOf(n.IP), bits)
}

func networkOf(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

func readAddresses(link netlink.Link) (all []image.TunAddress, err error) {
	list, err := dump.Whole(func() ([]netlink.Addr, error) { return netlink.AddrList(link, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("listing the addresses: %w", err)
	}
	const settable = unix.IFA_F_NOPREFIXROUTE | unix.IFA_F_MANAGETEMPADDR | unix.IFA_F_HOMEADDRESS | unix.IFA_F_MCAUTOJOIN
	for _, a := range list {
		one := image.TunAddress{Local: addressOf(a.IP), Network: prefixOf(a.IPNet), Broadcast: addressOf(a.Broadcast), Label: a.Label, Scope: a.Scope, Flags: a.Flags & settable}
		if a.Peer != nil {
			one.Network = prefixOf(a.Peer)
		}
		if a.Flags&unix.IFA_F_PERMANENT == 0 {
			one.Valid, one.Preferred = max(a.ValidLft, 1), a.PreferedLft
		}
		all = append(all, one)
	}
	return all, nil
}

func addAddresses(link netlink.Link, all []image.TunAddress) error {
	for _, a := range all {
		one := netlink.Addr{
			IPNet: networkOf(netip.PrefixFrom(a.Local, a.Network.Bits())), Broadcast: a.Broadcast.AsSlice(),
			Label: a.Label, Scope: a.Scope, Flags: a.Flags, ValidLft: a.Valid, PreferedLft: a.Preferred,
		}
		if a.Network.Addr() != a.Local {
			one.Peer = networkOf(a.Network)
		}
		if a.Local.Is6() {
			one.Flags |= unix.IFA_F_NODAD // sockets are bound to it at once
		} else if !a.Broadcast.IsValid() {
			one.Broadcast = net.IPv4zero // or package netlink derives one
		}
		if err := netlink.AddrAdd(link, &one); err != nil && !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("adding address %v to %s: %w", a.Local, link.Attrs().Name, err)
		}
	}
	return nil
}

// listRoutes lists the routes of all tables.
func listRoutes() ([]netlink.Route, error) {
	all, err := dump.Whole(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return nil, fmt.Errorf("listing the routes: %w", err)
	}
	return slices.DeleteFunc(all, func(r netlink.Route) bool {
		return r.Dst == nil || r.Family != unix.AF_INET && r.Family != unix.AF_INET6
	}), nil
}

func readRoutes(link netlink.Link) (all []image.TunRoute, err error) {
	list, err := listRoutes()
	index := link.Attrs().Index
	for _, r := range list {
		switch {
		case slices.ContainsFunc(r.MultiPath, func(hop *netlink.NexthopInfo) bool { return hop.LinkIndex == index }):
			return nil, unsupported(fmt.Sprintf("is in the multipath route to %v", r.Dst))
		case r.LinkIndex != index || r.Protocol == unix.RTPROT_KERNEL:
			continue
		case r.Type != unix.RTN_UNICAST || r.Encap != nil || r.Via != nil:
			return nil, unsupported(fmt.Sprintf("has a route to %v that is not a plain unicast route", r.Dst))
		}
		all = append(all, image.TunRoute{
			To: prefixOf(r.Dst), Gateway: addressOf(r.Gw), Source: addressOf(r.Src), Table: r.Table, Metric: r.Priority, Scope: uint8(r.Scope),
			Protocol: int(r.Protocol), TOS: r.Tos, OnLink: r.Flags&unix.RTNH_F_ONLINK != 0, MTU: r.MTU, MTULock: r.MTULock, MSS: r.AdvMSS,
		})
	}
	// A gateway must be reachable before a route can use it.
	direct := slices.DeleteFunc(slices.Clone(all), func(r image.TunRoute) bool { return r.Gateway.IsValid() })
	return append(direct, slices.DeleteFunc(all, func(r image.TunRoute) bool { return !r.Gateway.IsValid() })...), err
}

// AddRoutes adds routes through a device. It may be repeated.
func AddRoutes(device string, all []image.TunRoute) error {
	if len(all) == 0 {
		return nil
	}
	link, err := lookUp(device)
	if err != nil {
		return err
	}
	var errs []error
	for _, r := range all {
		route := netlink.Route{
			LinkIndex: link.Index, Dst: networkOf(r.To), Gw: r.Gateway.AsSlice(), Src: r.Source.AsSlice(), Table: r.Table, Priority: r.Metric,
			Scope: netlink.Scope(r.Scope), Protocol: netlink.RouteProtocol(r.Protocol), Tos: r.TOS, MTU: r.MTU, MTULock: r.MTULock, AdvMSS: r.MSS,
		}
		if r.OnLink {
			route.Flags = unix.RTNH_F_ONLINK
		}
		if err := netlink.RouteAppend(&route); err != nil && !errors.Is(err, unix.EEXIST) {
			errs = append(errs, fmt.Errorf("adding the route to %v through %s: %w", r.To, device, err))
		}
	}
	return errors.Join(errs...)
}

// Conflicts describes the addresses and routes of this host that a new device would duplicate.
func Conflicts(d *image.TunDevice) (all []string, err error) {
	addresses, err1 := dump.Addresses(netlink.FAMILY_ALL)
	routes, err2 := listRoutes()
	hasRoute := func(to netip.Prefix, table int, matches func(*netlink.Route) bool) bool {
		return slices.ContainsFunc(routes, func(r netlink.Route) bool { return prefixOf(r.Dst) == to && r.Table == table && matches(&r) })
	}
	for _, a := range d.Addresses {
		switch {
		case a.Local.IsLinkLocalUnicast():
		case slices.ContainsFunc(addresses, func(own netlink.Addr) bool { return addressOf(own.IP) == a.Local }):
			all = append(all, fmt.Sprintf("address %v", a.Local))
		case a.Flags&unix.IFA_F_NOPREFIXROUTE == 0 && hasRoute(a.Network.Masked(), unix.RT_TABLE_MAIN, func(r *netlink.Route) bool { return r.Protocol == unix.RTPROT_KERNEL }):
			all = append(all, fmt.Sprintf("network %v", a.Network.Masked()))
		}
	}
	for _, r := range d.Routes {
		if hasRoute(r.To, r.Table, func(own *netlink.Route) bool { return own.Priority == r.Metric }) {
			all = append(all, fmt.Sprintf("a route to %v", r.To))
		}
	}
	return all, errors.Join(err1, err2)
}
