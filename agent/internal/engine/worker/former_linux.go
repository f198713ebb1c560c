package worker

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// Programs such as nginx resolve a name once. If their group's network gets another subnet, rules in the container's
// network namespace keep the former addresses working until it restarts. These functions work in that namespace.

const formerChain = "former"

var formerTable = &nftables.Table{Family: nftables.TableFamilyINet, Name: "pagurus-former"}

// setFormer installs the rules.
func setFormer(all []image.FormerAddress) error {
	if len(all) == 0 {
		return nil
	}
	var rules []firewall.Rule
	for _, f := range all {
		v := firewall.IPv4
		if f.Former.Is6() {
			v = firewall.IPv6
		}
		destination := v.Destination()[0]
		destination.DestRegister = 1
		rules = append(rules, firewall.Rule{
			&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{byte(v.Family)}},
			&destination, &expr.Cmp{Register: 1, Data: f.Former.AsSlice()},
			&expr.Immediate{Register: 1, Data: f.Current.AsSlice()},
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(v.Family), RegAddrMin: 1},
		})
	}
	b := firewall.Batch{Table: formerTable, Create: true}
	b.SetChain(firewall.Chain{Name: formerChain, Type: nftables.ChainTypeNAT, Hook: nftables.ChainHookOutput, Priority: -100}, rules...)
	if err := firewall.Commit(&b); err != nil {
		return fmt.Errorf("keeping the former addresses of the group: %w", err)
	}
	return nil
}

// Former reads them back.
func Former() (all []image.FormerAddress, err error) {
	conn, err := firewall.New()
	if err != nil {
		return nil, err
	}
	rules, err := conn.GetRules(formerTable, &nftables.Chain{Name: formerChain})
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return nil, fmt.Errorf("reading the former addresses of the group: %w", err)
	}
	for _, rule := range rules {
		var f image.FormerAddress
		for _, e := range rule.Exprs {
			switch e := e.(type) {
			case *expr.Cmp:
				f.Former, _ = netip.AddrFromSlice(e.Data)
			case *expr.Immediate:
				f.Current, _ = netip.AddrFromSlice(e.Data)
			}
		}
		if f.Former.IsValid() && f.Current.IsValid() {
			all = append(all, f)
		}
	}
	return all, nil
}
