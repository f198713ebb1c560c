package tunnel

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/internal/firewall"
)

// A Detour keeps addresses reachable whether the network routes them to the source or to the destination of a migration.
//
//	client ──▶ destination ══▶ source     requests, unless the destination has the address
//	client ◀── destination ◀══ source     a copy of each reply
//	client ◀────────────────── source     the reply itself
//	           destination ◀══ source     held packets, after the commit
//
// A source-address filter admits one copy of a reply, and neither host knows which. The rules depend only on
// where an address is configured, so a commit or an abort needs no change to them.
type Detour struct {
	Name      string
	Source    bool       // this host is the source
	Peer      netip.Addr // see AddPeer
	Addresses []netip.Addr
}

// beforeHolds is the priority of a detour's chains. The destination must not hold packets that the source may need again.
const beforeHolds = -520

func detourTable(name string) *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyNetdev, Name: "pagurus-detour-" + name}
}

// Open installs this host's end of the detour. It may be repeated.
func (d Detour) Open() error {
	link, err1 := netlink.LinkByName(Device)
	uplinks, err2 := Uplinks(d.Peer)
	if err := cmp.Or(err1, err2); err != nil {
		return fmt.Errorf("looking up network devices: %w", err)
	}
	copyToTunnel := firewall.Rule{
		&expr.Immediate{Register: 1, Data: binaryutil.NativeEndian.PutUint32(uint32(link.Attrs().Index))},
		&expr.Dup{RegDev: 1, IsRegDevSet: true},
	}
	addressToPeer := firewall.Rule{
		&expr.Immediate{Register: 1, Data: HardwareAddr(d.Peer)},
		&expr.Payload{OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseLLHeader, Len: 6},
	}
	local, foreign := destinationIsLocal(expr.CmpOpEq), destinationIsLocal(expr.CmpOpNeq)

	var diverted, sent, received []firewall.Rule
	for _, a := range d.Addresses {
		from, to := matchAddress(a)
		sent = append(sent, slices.Concat(from, addressToPeer), slices.Concat(to, addressToPeer))
		received = append(received, slices.Concat(to, local, firewall.SetDelivered))
		if d.Source {
			diverted = append(diverted,
				slices.Concat(from, firewall.NotInjected, copyToTunnel, firewall.SetUntracked), // the label prevents a second copy, as below a VLAN
				slices.Concat(to, firewall.IsUntracked, copyToTunnel, firewall.Drop))
		} else {
			diverted = append(diverted, slices.Concat(to, foreign, copyToTunnel, firewall.Drop))
			received = append(received, slices.Concat(from, local, firewall.SetDelivered), slices.Concat(from, foreign, firewall.SetUntracked)) // see innerRules
		}
	}

	b, hook := &firewall.Batch{Table: detourTable(d.Name), Create: true}, nftables.ChainHookIngress
	if d.Source {
		hook = nftables.ChainHookEgress
	}
	b.SetChain(firewall.Chain{Name: "sent", Hook: nftables.ChainHookEgress, Priority: beforeHolds, Device: Device}, sent...)
	b.SetChain(firewall.Chain{Name: "received", Hook: nftables.ChainHookIngress, Priority: beforeHolds, Device: Device}, received...)
	b.SetChain(firewall.Chain{Name: "diverted"}, diverted...)
	for _, name := range uplinks {
		b.SetChain(firewall.Chain{Name: "at-" + name, Hook: hook, Priority: beforeHolds, Device: name}, firewall.Jump("diverted"))
	}
	if err := firewall.Commit(b); err != nil {
		return fmt.Errorf("installing nftables rules: %w", err)
	}
	return nil
}

// CloseDetour removes this host's end of a detour, if it exists.
func CloseDetour(name string) error { return firewall.Remove(detourTable(name)) }

// matchAddress returns the matches for packets from and to an address.
func matchAddress(a netip.Addr) (from, to firewall.Rule) {
	v := firewall.IPv4
	if a.Is6() {
		v = firewall.IPv6
	}
	match := func(f firewall.Field) firewall.Rule {
		return firewall.Rule{
			&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1}, &expr.Cmp{Register: 1, Data: binary.BigEndian.AppendUint16(nil, v.EtherType)},
			firewall.Load(f), &expr.Cmp{Register: 1, Data: a.AsSlice()},
		}
	}
	return match(v.Source()[0]), match(v.Destination()[0])
}

func destinationIsLocal(op expr.CmpOp) firewall.Rule {
	return firewall.Rule{
		&expr.Fib{Register: 1, FlagDADDR: true, ResultADDRTYPE: true},
		&expr.Cmp{Op: op, Register: 1, Data: binaryutil.NativeEndian.PutUint32(unix.RTN_LOCAL)},
	}
}

// Uplinks returns the names of the Ethernet devices that lead to a peer or to other machines, by index. It leaves out
// those of local containers and guests, whose packets have yet to pass this host's NAT.
func Uplinks(peer netip.Addr) (map[int]string, error) {
	links, err1 := dump.Whole(netlink.LinkList)
	routes, err2 := netlink.RouteGet(peer.AsSlice())
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	toPeer := func(l netlink.Link) bool { return len(routes) > 0 && routes[0].LinkIndex == l.Attrs().Index }
	outward := make(map[int]bool) // a bridge or a bond stands for its ports
	for _, l := range links {
		if a := l.Attrs(); toPeer(l) || a.Name != Device && !slices.Contains([]string{"veth", "netkit", "tuntap", "bridge"}, l.Type()) {
			outward[cmp.Or(a.MasterIndex, a.Index)] = true
		}
	}
	uplinks := make(map[int]string)
	for _, l := range links {
		if a := l.Attrs(); a.EncapType == "ether" && outward[a.Index] {
			uplinks[a.Index] = a.Name
		} else if toPeer(l) {
			return nil, fmt.Errorf("%w: the route to %v uses %s, which is not a plain Ethernet device", errors.ErrUnsupported, peer, a.Name)
		}
	}
	return uplinks, nil
}
