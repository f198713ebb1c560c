package conntrack

import (
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

// enableNAT makes the kernel apply the entries' NAT bindings. It only does so for an
// IP version that has a NAT chain and a rule that uses connection tracking. The
// table that provides both stays until the host reboots.
func enableNAT(entries []Entry) error {
	for _, v := range []firewall.IP{firewall.IPv4, firewall.IPv6} {
		if !slices.ContainsFunc(entries, func(e Entry) bool { return e.Translated() && v.Has(e.Local.Addr()) }) || Active() && hasNAT(v) {
			continue
		}
		b := firewall.Batch{Table: &nftables.Table{Family: v.Family, Name: "pagurus-nat"}, Create: true}
		b.SetChain(firewall.Chain{Name: "enable", Type: nftables.ChainTypeNAT, Hook: nftables.ChainHookPrerouting},
			firewall.Rule{&expr.Ct{Key: expr.CtKeyDIRECTION, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{0}}})
		if err := firewall.Commit(&b); err != nil {
			return fmt.Errorf("enabling NAT: %w", err)
		}
	}
	return nil
}

func hasNAT(v firewall.IP) bool {
	conn, err := firewall.New()
	if err != nil {
		return false
	}
	chains, _ := conn.ListChains() // if unknown, one more chain does no harm
	return slices.ContainsFunc(chains, func(c *nftables.Chain) bool {
		return c.Type == nftables.ChainTypeNAT && (c.Table.Family == v.Family || c.Table.Family == nftables.TableFamilyINet)
	})
}
