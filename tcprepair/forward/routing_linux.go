package forward

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// How packets to guests find the way, as ip-rule(8) and ip-route(8) show it:
//
//	100: from all fwmark 0x8000000/0x8000000 lookup 28775
//	local 10.77.0.1 dev eth0 table 28775
//
// The device of an address is that by which its packets come. What this host itself says to it counts as from
// there (ip_route_output_key_hash_rcu, ip6_rcv_core): sockets that are bound to a device take nothing else.
//
// Chosen so that they are nobody else's.
const (
	// MarkBit is the one of a packet's mark (SO_MARK, nft "meta mark") that says that it is
	// for a guest. All others are left as they are. Kubernetes has bits 14 and 15,
	// Tailscale 16 to 23, Cilium 0 to 15 and identities above.
	MarkBit = firewall.DeliverMark
	// RoutingTable has a route for whatever is marked.
	RoutingTable = 0x7067
	// RulePriority is that of the rule that leads there. It comes after the host's own
	// addresses (priority 0), and before all other ways (32766).
	RulePriority = 100
)

func (f *family) rule() *netlink.Rule {
	mask := uint32(MarkBit)
	r := netlink.NewRule()
	r.Family, r.Priority, r.Table = int(f.domain), RulePriority, RoutingTable
	r.Mark, r.Mask = MarkBit, &mask
	return r
}

// routes deliver packets for the flows' addresses locally. A default route would make
// every peer look local, and so martian, on a host with src_valid_mark.
func (f *family) routes(flows []Flow) ([]netlink.Route, error) {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return nil, err
	}
	local := func(device int, ip net.IP, bits int) netlink.Route {
		return netlink.Route{
			LinkIndex: device, Table: RoutingTable, Type: unix.RTN_LOCAL, Scope: netlink.SCOPE_HOST,
			Dst: &net.IPNet{IP: ip, Mask: net.CIDRMask(bits, 8*int(f.AddressBytes))},
		}
	}
	var all []netlink.Route
	seen := make(map[netip.Addr]bool)
	for _, flow := range flows {
		home := flow.Local.Addr().Unmap()
		if seen[home] || home.BitLen() != 8*int(f.AddressBytes) {
			continue
		}
		seen[home] = true
		device := lo.Attrs().Index
		if ways, err := netlink.RouteGet(home.AsSlice()); err == nil && len(ways) > 0 {
			device = ways[0].LinkIndex
		}
		all = append(all, local(device, home.AsSlice(), home.BitLen()))
	}
	return all, nil
}

// addRouting makes the rule and the routes of a version of IP, unless they are there.
func (f *family) addRouting(flows []Flow) error {
	routes, err := f.routes(flows)
	for i := range routes {
		err = errors.Join(err, netlink.RouteReplace(&routes[i]))
	}
	if err != nil {
		return fmt.Errorf("adding routes for forwarded connections: %w", err)
	}
	if err := netlink.RuleAdd(f.rule()); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("adding the routing rule for forwarded connections: %w", err)
	}
	return nil
}

// own is the table for what comes to guests from this host's own address, at another host.
var own = &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "pagurus-guests"}

// acceptOwn has that delivered, if the peers of some guests can be there. IPv4 takes such a packet for a forged one
// when it looks for its way (fib_validate_source), but not if it has one: so it is sent once more, from here.
func acceptOwn(flows []Flow) error {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("listing this host's addresses: %w", err)
	}
	here := make(map[netip.Addr]bool)
	for _, a := range list {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			here[p.Addr()] = true
		}
	}
	if !slices.ContainsFunc(flows, func(f Flow) bool { a := f.Remote.Addr().Unmap(); return a.Is4() && here[a] }) {
		return nil
	}
	b := firewall.Batch{Table: own, Create: true}
	chain := firewall.Chain{Name: "received", Hook: nftables.ChainHookPrerouting, Priority: markPriority + 10}
	b.SetChain(chain)
	b.AddRule(chain.Name, firewall.IsDelivered, firewall.Rule{
		&expr.Meta{Key: expr.MetaKeyIIFTYPE, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binaryutil.NativeEndian.PutUint16(unix.ARPHRD_LOOPBACK)},
		&expr.Fib{Register: 1, FlagSADDR: true, ResultADDRTYPE: true},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)},
		// A hold is to let it pass, which looks at what this host sends from that address.
		&expr.Immediate{Register: 1, Data: binaryutil.NativeEndian.PutUint32(tcprepair.Priority)},
		&expr.Meta{Key: expr.MetaKeyPRIORITY, Register: 1, SourceRegister: true},
		&expr.Immediate{Register: 1, Data: []byte{127, 0, 0, 1}},
		&expr.Dup{RegAddr: 1},
		&expr.Verdict{Kind: expr.VerdictDrop},
	})
	if err := firewall.Commit(&b); err != nil {
		return fmt.Errorf("installing the nftables rule for forwarded connections with a local peer: %w", err)
	}
	return nil
}

// removeRouting takes them away, those that are there.
func removeRouting() error {
	errs := []error{remove(own)}
	for i := range families {
		f := &families[i]
		errs = append(errs, netlink.RuleDel(f.rule()))
		routes, err := dump.Whole(func() ([]netlink.Route, error) {
			return netlink.RouteListFiltered(int(f.domain), &netlink.Route{Table: RoutingTable}, netlink.RT_FILTER_TABLE)
		})
		errs = append(errs, err)
		for i := range routes {
			errs = append(errs, netlink.RouteDel(&routes[i]))
		}
	}
	errs = slices.DeleteFunc(errs, func(err error) bool {
		return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) || errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP)
	})
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("removing routes for forwarded connections: %w", err)
	}
	return nil
}
