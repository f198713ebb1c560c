package workload

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

func arpGuard(migration string) *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyNetdev, Name: "pagurus-start-" + migration}
}

// suppressARP keeps a starting container from announcing addresses that are still in use on the source, also with NDP.
func suppressARP(migration string, addresses []netip.Addr) error {
	// Offsets in an Ethernet frame.
	const typeAt, senderAt, nextHeaderAt, sourceAt, targetAt = 12, 28, 20, 22, 62
	has := func(offset uint32, value ...byte) firewall.Rule {
		return firewall.Rule{&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseLLHeader, Offset: offset, Len: uint32(len(value))}, &expr.Cmp{Register: 1, Data: value}}
	}
	arp, ipv6 := has(typeAt, unix.ETH_P_ARP>>8, unix.ETH_P_ARP&0xff), slices.Concat(has(typeAt, unix.ETH_P_IPV6>>8, unix.ETH_P_IPV6&0xff), has(nextHeaderAt, unix.IPPROTO_ICMPV6))
	drop := firewall.Rule{&expr.Verdict{Kind: expr.VerdictDrop}}
	var rules []firewall.Rule
	for _, a := range addresses {
		if a.Is4() {
			rules = append(rules, slices.Concat(arp, has(senderAt, a.AsSlice()...), drop))
			continue
		}
		const icmpTypeAt, advertisement = 54, 136
		rules = append(rules, slices.Concat(ipv6, has(sourceAt, a.AsSlice()...), drop), slices.Concat(ipv6, has(icmpTypeAt, advertisement), has(targetAt, a.AsSlice()...), drop))
	}
	devices, err := net.Interfaces()
	if err != nil || len(rules) == 0 {
		return err
	}
	b := firewall.Batch{Table: arpGuard(migration), Create: true}
	for _, d := range devices {
		if d.Flags&net.FlagBroadcast != 0 {
			b.SetChain(firewall.Chain{Name: d.Name, Hook: nftables.ChainHookEgress, Device: d.Name}, rules...)
		}
	}
	if err := firewall.Commit(&b); err != nil {
		return fmt.Errorf("suppressing ARP and NDP for %v: %w", addresses, err)
	}
	return nil
}

// allowARP undoes suppressARP. Call it once the container itself ignores ARP.
func allowARP(migration string) error { return firewall.Remove(arpGuard(migration)) }
