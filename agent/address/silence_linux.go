package address

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

// tablePrefix is what the firewall's tables of silent addresses begin with.
const tablePrefix = "pagurus-silent-"

// Silence keeps the host from answering who asks for any of the addresses, and
// from asking in their name, until Speak with the same name. Packets to and from
// them pass. The name is of letters, digits, - and _. To be silent twice under one
// name is an error.
func Silence(name string, addresses []netip.Addr) error {
	arpTable, ndpTable := silenceTables(name)
	arp, ndp := firewall.Batch{Table: arpTable, Create: true}, firewall.Batch{Table: ndpTable, Create: true}
	const in, out = "in", "out"
	arp.AddChain(firewall.Chain{Name: in, Hook: arpHook(0)})
	arp.AddChain(firewall.Chain{Name: out, Hook: arpHook(1)})
	ndp.AddChain(firewall.Chain{Name: in, Hook: nftables.ChainHookInput})
	ndp.AddChain(firewall.Chain{Name: out, Hook: nftables.ChainHookOutput})
	for _, a := range addresses {
		if a.Is4() {
			arp.AddRule(in, arpAbout(a, arpTarget))
			arp.AddRule(out, arpAbout(a, arpSender))
			continue
		}
		ndp.AddRule(in, neighbourAbout(a, neighbourSolicitation))
		ndp.AddRule(out, neighbourAbout(a, neighbourAdvertisement))
		ndp.AddRule(out, neighbourFrom(a))
	}
	if err := firewall.Commit(&arp, &ndp); err != nil {
		return fmt.Errorf("suppressing ARP and NDP for %v: %w", addresses, err)
	}
	return nil
}

// Speak ends a silence. To end one that is not there is no error.
func Speak(name string) error {
	arp, ndp := silenceTables(name)
	if err := errors.Join(firewall.Remove(arp), firewall.Remove(ndp)); err != nil {
		return fmt.Errorf("removing nftables table %s: %w", arp.Name, err)
	}
	return nil
}

func silenceTables(name string) (arp, ndp *nftables.Table) {
	return &nftables.Table{Family: nftables.TableFamilyARP, Name: tablePrefix + name},
		&nftables.Table{Family: nftables.TableFamilyIPv6, Name: tablePrefix + name}
}

// arpHook is one of NF_ARP_IN and NF_ARP_OUT (include/uapi/linux/netfilter_arp.h).
func arpHook(n uint32) *nftables.ChainHook { return new(nftables.ChainHook(n)) }

// Where the protocol addresses are in an ARP packet between Ethernet cards.
const (
	arpSender = 14
	arpTarget = 24
)

// arpAbout drops ARP packets that have the address at an offset.
func arpAbout(a netip.Addr, offset uint32) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: 4},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: a.AsSlice()},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}
}

// Messages of neighbour discovery (RFC 4861, sections 4.3 and 4.4); both have the
// address that they are about behind eight bytes.
const (
	neighbourSolicitation  = 135
	neighbourAdvertisement = 136
)

// neighbourAbout drops messages of neighbour discovery about the address.
func neighbourAbout(a netip.Addr, kind byte) []expr.Any {
	return dropNeighbour(kind,
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 8, Len: 16},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: a.AsSlice()},
	)
}

// neighbourFrom drops questions that the address asks: the answer goes to who
// asked, and who is asked notes where that is.
func neighbourFrom(a netip.Addr) []expr.Any {
	const source = 8 // in the IPv6 header
	return dropNeighbour(neighbourSolicitation,
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: source, Len: 16},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: a.AsSlice()},
	)
}

func dropNeighbour(kind byte, which ...expr.Any) []expr.Any {
	of := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_ICMPV6}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: 0, Len: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{kind}},
	}
	return append(append(of, which...), &expr.Verdict{Kind: expr.VerdictDrop})
}
