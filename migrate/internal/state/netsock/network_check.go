package netsock

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

const hintForwarding = "choose another host, use a service address (migratectl address), or reset the connections with --drop-connections"

// CheckHomes reports connections that this host's network could not serve.
func CheckHomes(c *kind.Check) {
	if err := errors.Join(checkOwners(c), checkTunnelNAT(c)); err != nil {
		c.Block(migrate.CodeAddressMissing, hintForwarding, "cannot inspect the destination's network: %v", err)
	}
	if !c.Frozen {
		checkRoutes(c)
		checkConntrack(c)
	}
}

// checkOwners reports connections that the owner of their address could not forward here.
func checkOwners(c *kind.Check) error {
	flows := hostnet.Forwarded(c.Image)
	if len(flows) == 0 {
		return nil
	}
	own, err := hostnet.LocalAddresses()
	var returning map[forward.Flow]bool
	if err == nil && slices.ContainsFunc(flows, func(f forward.Flow) bool { return own.Has(f.Local.Addr()) }) {
		returning, err = hostnet.Forwarding()
	}
	if err != nil {
		return err
	}
	checked := make(map[netip.Addr]bool)
	for _, f := range flows {
		owner := f.Local.Addr()
		if checked[owner] || own.Has(owner) && returning[f] {
			continue
		}
		checked[owner] = true
		_, err := hostnet.Path([]forward.Flow{f}, []netip.Addr{owner})
		if own.Has(owner) {
			err = errors.New("the destination has that address too")
		} else if here, _ := hostnet.Reachable(netip.Addr{}); len(here) == 0 {
			err = errors.New("the destination has no address of its own")
		}
		if err != nil {
			c.Block(migrate.CodeAddressMissing, hintForwarding, "TCP connections at %v cannot be forwarded to the destination: %v", owner, err)
		}
	}
	return nil
}

// checkTunnelNAT reports NAT bindings that the tunnel cannot serve. Replies are
// routed by the socket's address, and must take the path of the translated one.
func checkTunnelNAT(c *kind.Check) error {
	if len(c.Image.Tracked) == 0 {
		return nil
	}
	selected, err := tunnel.Selected()
	for _, t := range c.Image.Tracked {
		if selected[t.Local.Addr()] != selected[t.WireLocal.Addr()] {
			c.Block(migrate.CodeNetworkPath, "choose a host that needs no tunnel, or change the NAT rule to keep the address and reconnect",
				"the source translates %v to %v, and only one of these addresses is reached through the tunnel", t.Local.Addr(), t.WireLocal.Addr())
			break
		}
	}
	return err
}

// checkRoutes reports the first peer that this host has no route to.
func checkRoutes(c *kind.Check) {
	checked := make(map[netip.Addr]bool)
	for _, f := range hostnet.External(hostnet.Connected(c.Image)) {
		peer := f.Remote.Addr()
		if checked[peer] {
			continue
		}
		checked[peer] = true
		_, err := netlink.RouteGet(peer.AsSlice())
		if errors.Is(err, unix.ENETUNREACH) && !routesFrom(f.Local.Addr()) {
			c.Block(migrate.CodeNetworkPath, "add a route on the destination, or choose another host", "the destination has no route to %v, which the process is connected to", peer)
			return
		}
	}
}

// routesFrom reports a policy routing rule for a source address. The kernel does not
// look up such a route before the host has the address.
func routesFrom(a netip.Addr) bool {
	rules, _ := netlink.RuleList(netlink.FAMILY_ALL)
	return slices.ContainsFunc(rules, func(r netlink.Rule) bool { return r.Src != nil && r.Src.Contains(a.AsSlice()) })
}

func checkConntrack(c *kind.Check) {
	if n := len(hostnet.Entries(c.Image, c.Image.Tracked)); n > 0 {
		if err := conntrack.CheckRoom(n); err != nil {
			c.Block(migrate.CodeConntrack, "on the destination, raise net.netfilter.nf_conntrack_max or load the module nf_conntrack_netlink",
				"the destination cannot track the process's connections: %v", err)
		}
	}
}
