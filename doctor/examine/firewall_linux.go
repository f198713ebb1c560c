package examine

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"

	"github.com/pagurus-project/pagurus/doctor"
)

// A Firewall is the way to open the daemons' ports with one tool.
type Firewall struct {
	Tool     string   `json:"tool"`
	Detected bool     `json:"detected"`
	Commands []string `json:"commands"`
}

// Firewalls returns the commands for this host's firewall, or for the common ones if it detects none.
func Firewalls(ports []doctor.Port) []Firewall {
	var tcp, udp []string
	for _, p := range ports {
		if number := strconv.Itoa(int(p.Address.Port())); number != "0" {
			tcp = append(tcp, number)
			if p.UDP || p.Setting == "page_port" { // the kernel's VXLAN socket, not the agent's
				udp = append(udp, number)
			}
		}
	}
	if len(udp) == 0 {
		return nil
	}
	return firewalls(filterChains(), tcp, udp)
}

// DefaultFirewallCommands returns a command line that opens the default ports, or "" if no firewall is detected.
func DefaultFirewallCommands(coordinator bool) string {
	tcp, udp := "7420 7421 7422", "7420 7422"
	if coordinator {
		tcp, udp = "7410 7411 7412 7413 7414 "+tcp, "7410 "+udp
	}
	var commands []string
	for _, f := range firewalls(filterChains(), strings.Fields(tcp), strings.Fields(udp)) {
		if f.Detected {
			commands = append(commands, f.Commands...)
		}
	}
	return strings.Join(commands, " && ")
}

// filterChains returns the nftables chains of other programs, without input chains that accept everything.
func filterChains() []*nftables.Chain {
	conn := &nftables.Conn{}
	chains, _ := conn.ListChains() // without root, no firewall is detected
	return slices.DeleteFunc(chains, func(c *nftables.Chain) bool {
		if strings.HasPrefix(c.Table.Name, "pagurus") {
			return true
		}
		if !filtersInput(c) || c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop {
			return false
		}
		rules, err := conn.GetRules(c.Table, c)
		return err == nil && len(rules) == 0
	})
}

var families = map[nftables.TableFamily]string{nftables.TableFamilyINet: "inet", nftables.TableFamilyIPv4: "ip", nftables.TableFamilyIPv6: "ip6"}

func filtersInput(c *nftables.Chain) bool {
	return c.Type == nftables.ChainTypeFilter && c.Hooknum != nil && *c.Hooknum == *nftables.ChainHookInput && families[c.Table.Family] != ""
}

func firewalls(chains []*nftables.Chain, tcp, udp []string) (found []Firewall) {
	perProtocol := func(tool, format string) Firewall {
		return Firewall{Tool: tool, Commands: []string{fmt.Sprintf(format, "tcp", strings.Join(tcp, ",")), fmt.Sprintf(format, "udp", strings.Join(udp, ","))}}
	}
	iptables := func(tool string) Firewall {
		return perProtocol(tool, tool+" -I INPUT -p %s -m multiport --dports %s -j ACCEPT")
	}
	ufw := perProtocol("ufw", "ufw allow %[2]s/%[1]s")
	// A reload would also remove the rules that Podman has added for its running containers.
	ports := "--add-port=" + strings.Join(tcp, "/tcp --add-port=") + "/tcp --add-port=" + strings.Join(udp, "/udp --add-port=") + "/udp"
	firewalld := Firewall{Tool: "firewalld", Commands: []string{"firewall-cmd --permanent " + ports, "firewall-cmd " + ports}}
	hasUFW := slices.ContainsFunc(chains, func(c *nftables.Chain) bool { return c.Name == "ufw-user-input" })
	for _, c := range chains {
		var f Firewall
		switch {
		case !filtersInput(c):
			continue
		case c.Table.Name == "firewalld":
			f = firewalld
		case c.Name != "INPUT" || c.Table.Family == nftables.TableFamilyINet:
			f = perProtocol("nftables", fmt.Sprintf("nft insert rule %s %s %s %%s dport '{%%s}' accept", families[c.Table.Family], c.Table.Name, c.Name))
		case hasUFW:
			f = ufw
		default:
			f = iptables(families[c.Table.Family] + "tables")
		}
		if f.Detected = true; !slices.ContainsFunc(found, func(other Firewall) bool { return slices.Equal(other.Commands, f.Commands) }) {
			found = append(found, f)
		}
	}
	if len(found) == 0 {
		return []Firewall{ufw, firewalld, iptables("iptables")}
	}
	return found
}
