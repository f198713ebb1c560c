package examine

import (
	"slices"
	"testing"

	"github.com/google/nftables"
)

func TestFirewallCommands(t *testing.T) {
	input := func(family nftables.TableFamily, table, name string) *nftables.Chain {
		return &nftables.Chain{Table: &nftables.Table{Family: family, Name: table}, Name: name, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookInput}
	}
	v4, v6 := input(nftables.TableFamilyIPv4, "filter", "INPUT"), input(nftables.TableFamilyIPv6, "filter", "INPUT")
	for want, chains := range map[string][]*nftables.Chain{
		"ufw allow 1,2/tcp": {v4, v6, {Name: "ufw-user-input"}},
		"ip6tables -I INPUT -p tcp -m multiport --dports 1,2 -j ACCEPT":               {v6},
		"nft insert rule inet fw in tcp dport '{1,2}' accept":                         {input(nftables.TableFamilyINet, "fw", "in")},
		"firewall-cmd --permanent --add-port=1/tcp --add-port=2/tcp --add-port=2/udp": {input(nftables.TableFamilyINet, "firewalld", "filter_INPUT")},
	} {
		if got := firewalls(chains, []string{"1", "2"}, []string{"2"}); len(got) != 1 || !got[0].Detected || got[0].Commands[0] != want {
			t.Errorf("got %v, want %q", got, want)
		}
	}
}

func TestFirewalldIsNotReloaded(t *testing.T) {
	got := firewalls(nil, []string{"1"}, []string{"2"})
	want := []string{"firewall-cmd --permanent --add-port=1/tcp --add-port=2/udp", "firewall-cmd --add-port=1/tcp --add-port=2/udp"}
	if !slices.ContainsFunc(got, func(f Firewall) bool { return slices.Equal(f.Commands, want) }) {
		t.Errorf("got %v, want %q", got, want)
	}
}
