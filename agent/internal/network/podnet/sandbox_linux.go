package podnet

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/podop"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// Addresses lists the global addresses of a sandbox.
func Addresses() (all []netip.Addr, err error) {
	list, err := dump.Addresses(unix.AF_UNSPEC)
	for _, a := range list {
		if ip, _ := netip.AddrFromSlice(a.IP); ip.IsGlobalUnicast() {
			all = append(all, ip.Unmap())
		}
	}
	return all, err
}

// Unsupported describes a part of the sandbox's network that a replacement would not get, or returns "".
func Unsupported() (string, error) {
	addresses, err := Addresses()
	if err != nil || len(addresses) != 1 || !addresses[0].Is4() {
		return fmt.Sprintf("the addresses %v instead of a single IPv4 address", addresses), err
	}
	_, uplink, err := defaultGateway()
	if err != nil {
		return "", err
	}
	devices, err := net.Interfaces()
	if err != nil {
		return "", err
	}
	for _, d := range devices {
		if d.Flags&(net.FlagUp|net.FlagLoopback) == net.FlagUp && d.Index != uplink.Index && d.Name != device && !hold.IsOwn(d.Name) {
			return "the additional interface " + d.Name, nil
		}
	}
	const rules = "firewall rules of its own, as a service mesh installs them"
	if legacy, err := os.ReadFile("/proc/thread-self/net/ip_tables_names"); len(legacy) > 0 || procfs.UnlessGone(err) != nil {
		return rules, err
	}
	if _, foreign, err := tables(); foreign || err != nil {
		return rules, err
	}
	routes, err := mainRoutes()
	for _, r := range routes {
		if r.Type == unix.RTN_BLACKHOLE || r.Type == unix.RTN_UNREACHABLE || r.Type == unix.RTN_PROHIBIT {
			return fmt.Sprint("a route that blocks ", r.Dst), nil
		}
	}
	return "", err
}

// tables lists the sandbox's nftables tables that belong to Pagurus, and reports whether there are others.
func tables() (ours []*nftables.Table, foreign bool, err error) {
	conn, err := firewall.New()
	if err != nil {
		return nil, false, err
	}
	all, err := conn.ListTables()
	ours = slices.DeleteFunc(slices.Clone(all), func(t *nftables.Table) bool { return !strings.HasPrefix(t.Name, "pagurus-") })
	return ours, len(ours) < len(all), err
}

func mainRoutes() ([]netlink.Route, error) {
	return dump.Whole(func() ([]netlink.Route, error) { return netlink.RouteList(nil, unix.AF_INET) })
}

func defaultGateway() (gateway netip.Addr, uplink *net.Interface, err error) {
	routes, err := mainRoutes()
	for _, r := range routes {
		if gateway, ok := netip.AddrFromSlice(r.Gw); ok && (r.Dst == nil || r.Dst.String() == "0.0.0.0/0") {
			uplink, err := net.InterfaceByIndex(r.LinkIndex)
			return gateway.Unmap(), uplink, err
		}
	}
	return gateway, nil, cmp.Or(err, errors.New("the pod has no default gateway"))
}

// Flows lists the TCP connections that leave a sandbox and can still carry data.
func Flows() (all []podop.Flow, err error) {
	open := []uint8{unix.BPF_TCP_ESTABLISHED, unix.BPF_TCP_CLOSE_WAIT, unix.BPF_TCP_FIN_WAIT1, unix.BPF_TCP_FIN_WAIT2, unix.BPF_TCP_LAST_ACK, unix.BPF_TCP_CLOSING}
	endpoint := func(ip net.IP, port uint16) netip.AddrPort {
		a, _ := netip.AddrFromSlice(ip)
		return netip.AddrPortFrom(a.Unmap(), port)
	}
	seen := make(map[podop.Flow]bool)
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := netlink.SocketDiagTCP(family)
		if err != nil {
			return nil, fmt.Errorf("listing the pod's sockets: %w", err)
		}
		for _, s := range sockets {
			f := podop.Flow{Local: endpoint(s.ID.Source, s.ID.SourcePort), Remote: endpoint(s.ID.Destination, s.ID.DestinationPort)}
			finished := s.INode == 0 && s.State == unix.BPF_TCP_FIN_WAIT2
			if peer := f.Remote.Addr(); slices.Contains(open, s.State) && !finished && peer.Is4() && !peer.IsLoopback() && peer != f.Local.Addr() && !seen[f] {
				all, seen[f] = append(all, f), true
			}
		}
	}
	return all, nil
}

// RouteThroughNode sends packets for addresses on the sandbox's link to its gateway instead. The node translates
// them, whereas nothing answers ARP for the address of a pod that has migrated.
func RouteThroughNode(peers []netip.Addr) error {
	gateway, uplink, err := defaultGateway()
	if err != nil {
		return err
	}
	for _, peer := range peers {
		routes, err := netlink.RouteGet(peer.AsSlice())
		if err == nil && peer != gateway && routes[0].Gw == nil && routes[0].Type == unix.RTN_UNICAST {
			err = netlink.RouteReplace(&netlink.Route{LinkIndex: uplink.Index, Dst: netlink.NewIPNet(peer.AsSlice()), Gw: gateway.AsSlice()})
		}
		if err != nil {
			return fmt.Errorf("routing %v through the node: %w", peer, err)
		}
	}
	return nil
}
