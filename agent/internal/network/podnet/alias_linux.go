package podnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	mdnetlink "github.com/mdlayher/netlink"
	ct "github.com/ti-mo/conntrack"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/podop"
)

// The client's node translates an alias, as kube-proxy does a ClusterIP. The old node is therefore not needed, and
// network policies see the real addresses of both pods.
var (
	aliasTable = &nftables.Table{Family: nftables.TableFamilyIPv4, Name: "pagurus-aliases"}
	arpTable   = &nftables.Table{Family: nftables.TableFamilyNetdev, Name: "pagurus-aliases"}
)

const aliasSet = "aliases"

// Aliases are the rules that a node should have. The type is plain data.
type Aliases struct {
	all     []podop.Alias
	bridges []bridge
}

// A bridge has pods that take an alias for a neighbour.
type bridge struct {
	name, mac string
	index     int
}

// PlanAliases returns the rules for this node.
func PlanAliases(all []podop.Alias) (*Aliases, error) {
	a := &Aliases{all: slices.DeleteFunc(slices.Clone(all), func(a podop.Alias) bool { return a.Address == a.Target })}
	addresses, err := dump.Addresses(unix.AF_INET)
	for _, own := range addresses {
		if !slices.ContainsFunc(a.all, func(a podop.Alias) bool { return own.Contains(a.Address.AsSlice()) }) {
			continue
		}
		link, err := netlink.LinkByIndex(own.LinkIndex)
		if err != nil {
			return nil, fmt.Errorf("looking up the device of %v: %w", own.IP, err)
		}
		if link.Type() == "bridge" {
			a.bridges = append(a.bridges, bridge{link.Attrs().Name, string(link.Attrs().HardwareAddr), own.LinkIndex})
		}
	}
	return a, err
}

// Equal reports whether installing a after b would change nothing. b may be nil.
func (a *Aliases) Equal(b *Aliases) bool {
	return b != nil && slices.Equal(a.all, b.all) && slices.Equal(a.bridges, b.bridges)
}

// Install replaces the node's rules.
func (a *Aliases) Install() error {
	if len(a.all) == 0 {
		return errors.Join(firewall.Remove(aliasTable), firewall.Remove(arpTable))
	}
	nat, arp := a.batch(aliasTable), a.batch(arpTable)
	a.translate(nat)
	for _, b := range a.bridges {
		arp.SetChain(firewall.Chain{Name: fmt.Sprint("bridge-", b.index), Hook: nftables.ChainHookIngress, Device: b.name}, b.answerARP())
	}
	if err := firewall.Commit(nat, arp); err != nil {
		return fmt.Errorf("installing the aliases of pods: %w", err)
	}
	return nil
}

func (a *Aliases) batch(table *nftables.Table) *firewall.Batch {
	b := &firewall.Batch{Table: table, Create: true}
	b.AddSet(aliasSet, 0, nftables.TypeIPAddr)
	b.FlushSet(aliasSet)
	b.AddElements(aliasSet, convert.Each(a.all, func(a podop.Alias) []byte { return a.Address.AsSlice() }))
	return b
}

func (a *Aliases) translate(b *firewall.Batch) {
	const chain, beforeProxy, afterNAT = "translate", -110, -90
	var rules, transit []firewall.Rule
	ranges := make(map[netip.Prefix]bool)
	for _, alias := range a.all {
		rules = append(rules, firewall.Rule{
			firewall.Load(destination[0]), &expr.Cmp{Register: 1, Data: alias.Address.AsSlice()},
			&expr.Immediate{Register: 1, Data: alias.Target.AsSlice()}, &expr.NAT{Type: expr.NATTypeDestNAT, Family: unix.NFPROTO_IPV4, RegAddrMin: 1},
		})
		// The reply to another host's packet would bypass this node, and masquerading would hide the client from policies.
		if r := alias.Range; r.IsValid() && !ranges[r] {
			transit, ranges[r] = append(transit, slices.Concat(within(destination[0], expr.CmpOpEq, r), within(source[0], expr.CmpOpNeq, r), firewall.Accept)), true
		}
	}
	isAlias := firewall.In(aliasSet, destination[:1])
	jump := slices.Concat(isAlias, firewall.Jump(chain))
	b.SetChain(firewall.Chain{Name: chain}, rules...)
	b.SetChain(firewall.Chain{Name: "received", Type: nftables.ChainTypeNAT, Hook: nftables.ChainHookPrerouting, Priority: beforeProxy}, append(transit, jump)...)
	b.SetChain(firewall.Chain{Name: "sent", Type: nftables.ChainTypeNAT, Hook: nftables.ChainHookOutput, Priority: beforeProxy}, jump)

	// A connection is translated only once. If a Service has chosen an alias as its endpoint, the retransmission chooses again.
	// A datagram is not retransmitted, so it goes to the source, which may still forward it.
	again := slices.Concat(isTCP, isAlias, tracked(expr.CtKeySTATUS, uint32(ct.StatusDstNAT|ct.StatusConfirmed), expr.CmpOpEq, uint32(ct.StatusDstNAT)), firewall.Drop)
	b.SetChain(firewall.Chain{Name: "received-endpoint", Hook: nftables.ChainHookPrerouting, Priority: afterNAT}, again)
	b.SetChain(firewall.Chain{Name: "sent-endpoint", Hook: nftables.ChainHookOutput, Priority: afterNAT}, again)
}

func within(field firewall.Field, op expr.CmpOp, p netip.Prefix) firewall.Rule {
	return masked(firewall.Load(field), net.CIDRMask(p.Bits(), 32), op, p.Masked().Addr().AsSlice())
}

// answerARP turns a request for an alias into the bridge's reply (RFC 826). The kernel's proxy ARP does not answer for an
// address that is routed back to the same device.
func (b bridge) answerARP() firewall.Rule {
	const operationAt, senderMACAt, senderIPAt, targetMACAt, targetIPAt, request, reply = 6, 8, 14, 18, 24, 1, 2
	const arp, ethernet = expr.PayloadBaseNetworkHeader, expr.PayloadBaseLLHeader
	load := func(register, offset, length uint32) expr.Any {
		return &expr.Payload{DestRegister: register, Base: arp, Offset: offset, Len: length}
	}
	store := func(register uint32, base expr.PayloadBase, offset, length uint32) expr.Any {
		return &expr.Payload{OperationType: expr.PayloadWrite, SourceRegister: register, Base: base, Offset: offset, Len: length}
	}
	return firewall.Rule{
		&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1}, &expr.Cmp{Register: 1, Data: binary.BigEndian.AppendUint16(nil, unix.ETH_P_ARP)},
		load(1, operationAt, 2), &expr.Cmp{Register: 1, Data: []byte{0, request}},
		load(1, targetIPAt, 4), &expr.Lookup{SourceRegister: 1, SetName: aliasSet},
		load(2, senderIPAt, 4), store(1, arp, senderIPAt, 4), store(2, arp, targetIPAt, 4),
		load(1, senderMACAt, 6), store(1, arp, targetMACAt, 6), store(1, ethernet, 0, 6),
		&expr.Immediate{Register: 1, Data: []byte(b.mac)}, store(1, arp, senderMACAt, 6), store(1, ethernet, 6, 6),
		&expr.Immediate{Register: 1, Data: []byte{0, reply}}, store(1, arp, operationAt, 2),
		&expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint32(nil, uint32(b.index))},
		firewall.Custom{Name: "fwd", Data: func(e *mdnetlink.AttributeEncoder) { e.Uint32(unix.NFTA_FWD_SREG_DEV, 1) }},
	}
}

// Redirect leads the UDP flows of local peers to a replacement. Their conntrack entries would otherwise keep a busy flow at the source for ever.
// A flow that the source has begun is forgotten, since the replacement sends from its own address.
func Redirect(r podop.Redirection, local func(netip.Addr) bool) error {
	var begun []conntrack.Entry
	received, err := conntrack.UDP(func(e conntrack.Entry, _ bool) bool {
		if e.WireRemote.Addr() == r.From {
			begun = append(begun, e)
			return false
		}
		return e.Local.Addr() == r.From && local(e.Remote.Addr())
	})
	for i := range received {
		received[i].Local = netip.AddrPortFrom(r.To, received[i].Local.Port())
	}
	return errors.Join(err, conntrack.Delete(begun), conntrack.Supersede(received))
}
