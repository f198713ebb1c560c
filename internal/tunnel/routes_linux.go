package tunnel

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dump"
)

// Replies reach the tunnel by policy routing, so that TCP sees the smaller MTU:
//
//	101: from 10.77.0.1 iif lo lookup 172818433 proto 112
//	default via 10.77.0.1 dev pagurus0 table 172818433 onlink mtu 1450
const (
	rulePriority = 101
	ruleProtocol = 112 // tells our rules from the host's
)

// tableOf is the routing table for a peer: its IPv4 address as a number.
func tableOf(peer netip.Addr) int { return int(binary.BigEndian.Uint32(peer.AsSlice())) }

// gateway6 is a next hop that stands for the peer in IPv6 routes.
func gateway6(peer netip.Addr) netip.Addr {
	a := [16]byte{0xfe, 0x80}
	copy(a[12:], peer.AsSlice())
	return netip.AddrFrom16(a)
}

// Selected maps each address that is reached through the tunnel to its peer.
func Selected() (map[netip.Addr]netip.Addr, error) { return neighbors(netlink.FAMILY_ALL) }

// Select makes the tunnel the path to a peer with these addresses. Replies are at
// most mtu bytes long. A secondary address that another peer has stays with that peer.
func Select(peer netip.Addr, addresses []netip.Addr, mtu int) error {
	mu.Lock()
	defer mu.Unlock()
	link, err := netlink.LinkByName(Device)
	if err != nil {
		return fmt.Errorf("looking up %s: %w", Device, err)
	}
	taken, err := Selected()
	if err != nil {
		return err
	}
	gateways := []netip.Addr{peer}
	if slices.ContainsFunc(addresses, netip.Addr.Is6) {
		gateways = append(gateways, gateway6(peer))
	}
	for _, gateway := range gateways {
		route := replyRoute(link, peer, gateway)
		route.MTU = mtu
		if err := netlink.RouteReplace(route); err != nil {
			return fmt.Errorf("adding a route through the tunnel to %v: %w", peer, err)
		}
	}
	for _, a := range slices.Concat(addresses, gateways) {
		if taken[a].IsValid() && a != peer {
			continue
		}
		if err := netlink.NeighSet(neighbor(link, peer, a)); err != nil {
			return fmt.Errorf("adding %v to the tunnel: %w", a, err)
		}
	}
	return nil
}

func replyRoute(link netlink.Link, peer, gateway netip.Addr) *netlink.Route {
	route := &netlink.Route{LinkIndex: link.Attrs().Index, Table: tableOf(peer), Gw: gateway.AsSlice()}
	if gateway.Is4() {
		route.SetFlag(netlink.FLAG_ONLINK)
	}
	return route
}

func neighbor(link netlink.Link, peer, address netip.Addr) *netlink.Neigh {
	return &netlink.Neigh{LinkIndex: link.Attrs().Index, State: netlink.NUD_PERMANENT, IP: address.AsSlice(), HardwareAddr: HardwareAddr(peer)}
}

func deselect(link netlink.Link, peer netip.Addr) error {
	selected, err := Selected()
	for a, owner := range selected {
		if owner == peer {
			err = errors.Join(err, netlink.NeighDel(neighbor(link, peer, a)))
		}
		if owner == peer && (a == peer || a == gateway6(peer)) {
			_ = netlink.RouteDel(replyRoute(link, peer, a)) // without a rule it has no effect
		}
	}
	return err
}

// RouteReplies sends packets from other hosts' addresses through the tunnel, where
// their owner is selected. inUse lists all such addresses that local sockets have;
// it is called only if there is a tunnel.
func RouteReplies(inUse func() ([]netip.Addr, error)) error {
	selected, err := Selected()
	if selected == nil {
		return err
	}
	addresses, err := inUse()
	if err != nil {
		return err
	}
	wanted := make(map[netip.Addr]int)
	for _, a := range addresses {
		if peer, ok := selected[a]; ok {
			wanted[a] = tableOf(peer)
		}
	}
	rules, err := dump.Whole(func() ([]netlink.Rule, error) { return netlink.RuleList(netlink.FAMILY_ALL) })
	for _, r := range rules {
		if r.Priority != rulePriority || r.Protocol != ruleProtocol || r.Src == nil {
			continue
		}
		if a, _ := netip.AddrFromSlice(r.Src.IP); wanted[a.Unmap()] == r.Table {
			delete(wanted, a.Unmap())
		} else {
			err = errors.Join(err, netlink.RuleDel(replyRule(a.Unmap(), r.Table)))
		}
	}
	for a, table := range wanted {
		err = errors.Join(err, netlink.RuleAdd(replyRule(a, table)))
	}
	if err != nil {
		return fmt.Errorf("routing replies through the tunnel: %w", err)
	}
	return nil
}

func replyRule(from netip.Addr, table int) *netlink.Rule {
	r := netlink.NewRule()
	r.Priority, r.Protocol, r.Table, r.IifName = rulePriority, ruleProtocol, table, "lo"
	r.Src, r.Family = netlink.NewIPNet(from.AsSlice()), unix.AF_INET
	if from.Is6() {
		r.Family = unix.AF_INET6
	}
	return r
}
