package workload

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/dump"
)

// findNetworks returns this host's networks for those of the containers, by name. One that is missing is as it would be
// created, without subnets if the host has no room for the source's.
func (a *arrival) findNetworks(ctx context.Context) (all map[string]*sandbox.Network, missing []*sandbox.Endpoint, err error) {
	all, in := make(map[string]*sandbox.Network), a.members[0].plan.Instance
	err = a.eachEndpoint(func(_ *incoming, e *sandbox.Endpoint) (err error) {
		wanted := e.Network
		if wanted.Name == "" || all[wanted.Name] != nil {
			return nil
		} else if !sandbox.ValidName(wanted.Name) {
			return fmt.Errorf("%q is not a valid name for a network", wanted.Name)
		}
		switch here, err := a.provider.Network(ctx, in, wanted.Name); {
		case err != nil:
			return err
		case here == nil && (wanted.Predefined || e.Direct && wanted.Driver == "bridge"): // that bridge has a device of the host in it
			return container.RefuseNetwork(in.Manager, wanted.Name)
		case here == nil:
		case here.Driver != wanted.Driver || here.Internal != wanted.Internal || hasIPv6(here) != hasIPv6(&wanted):
			return sandbox.Refusef("define it alike on both hosts, or remove it from the destination", "the network %s differs on the destination in its driver, in IPv6 or in being internal", wanted.Name)
		default:
			all[wanted.Name] = here
			return nil
		}
		taken, err := routed(wanted.Subnets)
		if all[wanted.Name], missing = &wanted, append(missing, e); taken && !e.Direct {
			wanted.Subnets = nil
		}
		return err
	})
	return all, missing, err
}

func hasIPv6(n *sandbox.Network) bool {
	return slices.ContainsFunc(n.Subnets, func(p netip.Prefix) bool { return p.Addr().Is6() })
}

// createNetworks creates the missing networks. Those that can keep their subnets come first, so that the manager gives them to no other.
func (a *arrival) createNetworks(ctx context.Context) error {
	predicted, missing, err := a.findNetworks(ctx)
	if err != nil || len(missing) == 0 {
		return err
	}
	first := a.members[0]
	in := first.plan.Instance
	err = first.update(func() error {
		first.plan.Networks = convert.Each(missing, func(e *sandbox.Endpoint) string { return e.Network.Name })
		return nil
	})
	if err != nil {
		return err
	}
	refuse := func(e *sandbox.Endpoint, err error) error {
		return sandbox.Refusef("create it there with "+in.Manager+" network create", "cannot create the network %s on the destination: %v", e.Network.Name, err)
	}
	var renumbered []*sandbox.Endpoint
	for _, e := range missing {
		if predicted[e.Network.Name].Subnets == nil && !e.Direct {
			renumbered = append(renumbered, e)
		} else if err := a.provider.CreateNetwork(ctx, in, e.Network, true); err != nil && e.Direct {
			return refuse(e, err)
		} else if err != nil { // a network without a route may have those subnets
			renumbered = append(renumbered, e)
		}
	}
	for _, e := range renumbered {
		if err := a.provider.CreateNetwork(ctx, in, e.Network, false); err != nil {
			return refuse(e, err)
		}
	}
	return nil
}

// routed reports whether the host has a route, other than a default one, that overlaps one of the subnets.
func routed(subnets []netip.Prefix) (bool, error) {
	routes, err := dump.Whole(func() ([]netlink.Route, error) { return netlink.RouteList(nil, unix.AF_UNSPEC) })
	return slices.ContainsFunc(routes, func(r netlink.Route) bool {
		p, _ := netip.ParsePrefix(r.Dst.String())
		return p.Bits() > 1 && slices.ContainsFunc(subnets, p.Overlaps)
	}), err
}
