package lab

import (
	"fmt"
	"net/netip"
)

// A Profile selects the network environment of a lab.
type Profile string

const (
	// ProfilePlain is one subnet with no firewalls. It is the default.
	ProfilePlain Profile = "plain"
	// ProfileProduction gives each host a stateful default-drop firewall,
	// strict reverse-path filtering and 200 extra veth devices.
	ProfileProduction Profile = "production"
	// ProfileCloud is ProfileProduction with each host in its own subnet, behind
	// a router that drops packets with a foreign source address.
	ProfileCloud Profile = "cloud"
)

// routerName is another name for the switch, which routes in ProfileCloud.
const routerName = "router"

// Profile returns the profile that the lab was created with.
func (l *Lab) Profile() Profile {
	if l.plan.Profile == "" {
		return ProfilePlain
	}
	return l.plan.Profile
}

func (p Profile) firewalled() bool { return p == ProfileProduction || p == ProfileCloud }

func (p Profile) valid() bool { return p == "" || p == ProfilePlain || p.firewalled() }

// addresses returns the IPv4 and IPv6 address of a numbered host in a numbered
// subnet. The digits match: fd77:0:0:2::3 belongs with 10.77.2.3.
func addresses(subnet, number int) (ipv4, ipv6 netip.Prefix) {
	return netip.MustParsePrefix(fmt.Sprintf("10.77.%d.%d/24", subnet, number)),
		netip.MustParsePrefix(fmt.Sprintf("fd77:0:0:%d::%d/64", subnet, number))
}

// subnet returns the subnet of a numbered host. host-a is 10.77.0.1 in every profile.
func (p Profile) subnet(number int) int {
	switch {
	case p != ProfileCloud:
		return 0
	case number == clientNumber:
		return clientNumber
	}
	return number - 1
}

// gateways returns the router's addresses in the host's subnet.
func (h hostPlan) gateways() []netip.Prefix {
	const routerNumber = 254
	ipv4, ipv6 := addresses(int(h.Address.Addr().As4()[2]), routerNumber)
	return []netip.Prefix{ipv4, ipv6}
}
