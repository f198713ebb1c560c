package setup

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// defaultAddress returns this host's address on the default route, or else its only address. It prefers IPv4.
func defaultAddress() (netip.Addr, error) {
	var candidates []netip.Addr
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, routesErr := netlink.RouteList(nil, family)
		addresses, addressesErr := netlink.AddrList(nil, family)
		if err := cmp.Or(routesErr, addressesErr); err != nil {
			return netip.Addr{}, fmt.Errorf("listing this host's addresses: %w; specify --advertise", err)
		}
		// The kernel lists routes by metric.
		at := slices.IndexFunc(routes, func(r netlink.Route) bool { return r.Dst == nil || strings.HasSuffix(r.Dst.String(), "/0") })
		before := len(candidates)
		for _, a := range addresses {
			ip, _ := netip.AddrFromSlice(a.IP)
			// IFA_F_SECONDARY also marks temporary IPv6 addresses.
			if !ip.IsGlobalUnicast() || a.Flags&(unix.IFA_F_SECONDARY|unix.IFA_F_DEPRECATED) != 0 {
				continue
			}
			if at >= 0 && (a.IP.Equal(routes[at].Src) || routes[at].Src == nil && a.LinkIndex == routes[at].LinkIndex) {
				return ip.Unmap(), nil
			}
			if before == 0 {
				candidates = append(candidates, ip.Unmap())
			}
		}
	}
	if len(candidates) != 1 {
		return netip.Addr{}, fmt.Errorf("this host has no default route and the addresses %v; specify the one that other hosts connect to with --advertise", candidates)
	}
	return candidates[0], nil
}
