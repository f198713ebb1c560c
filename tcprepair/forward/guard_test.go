package forward

import (
	"errors"
	"net/netip"
	"os"
	"slices"
	"testing"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
)

// It is one rule, however often it is asked for, and whoever has flushed its table.
func TestGuard(t *testing.T) {
	newLab(t, false).b.do(func() error {
		conn, table := &nftables.Conn{}, &nftables.Table{Family: nftables.TableFamilyINet, Name: GuardTable}
		err := Guard()
		conn.FlushTable(table)
		err = errors.Join(err, conn.Flush(), Guard(), Guard())
		rules, listed := conn.GetRules(table, &nftables.Chain{Name: guardChain})
		if len(rules) != 1 {
			t.Errorf("%d rules", len(rules))
		}
		return errors.Join(err, listed)
	})
}

// Guests that cannot be admitted leave no routing behind.
func TestNotAdmitted(t *testing.T) {
	newLab(t, false).b.do(func() error {
		if err := os.WriteFile("/proc/sys/net/ipv6/conf/lo/disable_ipv6", []byte("1"), 0); err != nil {
			return err
		}
		at := netip.MustParseAddrPort
		if Admit("test", []Flow{{Local: at("192.0.2.1:1"), Remote: at("192.0.2.2:2")}, {Local: at("[2001:db8::1]:1"), Remote: at("[2001:db8::2]:2")}}) == nil {
			t.Error("guests of IPv6 are admitted without it")
		}
		rules, err := netlink.RuleList(netlink.FAMILY_V4)
		if slices.ContainsFunc(rules, func(r netlink.Rule) bool { return r.Table == RoutingTable }) {
			t.Errorf("the rules are %v", rules)
		}
		return err
	})
}
