package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// On the destination, a container keeps an address that other hosts reach directly, that the user has chosen, or that the other containers
// of its group may have cached. Its sockets are restored with any other address that it gets.

// endpointsOf returns the endpoints of an arriving container. Release 5088287 describes only its address.
func endpointsOf(s *sandbox.Sandbox) []sandbox.Endpoint {
	if m := s.Main(); len(m.Networks) > 0 || s.Network == nil {
		return m.Networks
	}
	return []sandbox.Endpoint{{Addresses: []netip.Addr{s.Network.Addresses[0].Addr()}, Direct: s.Network.Shared}}
}

// cached reports an endpoint whose addresses another container of the group may remember. Without a name service, only a connection shows that.
func (a *arrival) cached(e *sandbox.Endpoint) bool {
	return slices.ContainsFunc(a.members, func(i *incoming) bool {
		return slices.ContainsFunc(i.endpoints, func(other sandbox.Endpoint) bool {
			talks := func(t image.Tracked) bool { return slices.Contains(e.Addresses, t.Remote.Addr()) }
			return other.Network.Name == e.Network.Name && !slices.Equal(other.Addresses, e.Addresses) && (!e.Network.Predefined || slices.ContainsFunc(i.sandbox.Network.NAT, talks))
		})
	})
}

// eachEndpoint calls f for the endpoints of all containers, until it fails.
func (a *arrival) eachEndpoint(f func(*incoming, *sandbox.Endpoint) error) error {
	for _, i := range a.members {
		for at := range i.endpoints {
			if err := f(i, &i.endpoints[at]); err != nil {
				return err
			}
		}
	}
	return nil
}

// known returns the addresses under which the group's programs may know an endpoint: its own, and those that it had on earlier hosts.
func (a *arrival) known(e *sandbox.Endpoint) []netip.Addr {
	all := slices.Clone(e.Addresses)
	for _, i := range a.members {
		for _, f := range cmp.Or(i.sandbox.Network, new(image.WorkloadNetwork)).Former {
			if slices.Contains(e.Addresses, f.Current) {
				all = appendNew(all, []netip.Addr{f.Former})
			}
		}
	}
	return all
}

// chooseAddresses sets Assign. For a check, it also reports the changes that it foresees.
func (a *arrival) chooseAddresses(ctx context.Context, running []*resident, check bool) error {
	networks, missing, err := a.findNetworks(ctx)
	if err != nil {
		return err
	}
	var subnets []netip.Prefix
	for _, n := range networks {
		subnets = append(subnets, n.Subnets...)
	}
	for _, e := range missing {
		a.members[0].sandbox.Main().Warn(migrate.CodeRecreated, "no action needed", "the network %s is created on the destination from the source's definition", e.Network.Name)
	}
	return a.eachEndpoint(func(i *incoming, e *sandbox.Endpoint) error {
		here := networks[e.Network.Name]
		if e.Assign = nil; here == nil {
			if e.Direct {
				e.Assign = e.Addresses
			}
			return nil
		}
		why := "the destination assigns its own"
		if e.Direct || e.Pinned || a.cached(e) {
			candidates := e.Addresses
			if !e.Direct && !e.Pinned {
				candidates = a.known(e)
			}
			e.Assign, why = available(e.Addresses, candidates, here, running)
		}
		if slices.Equal(e.Assign, e.Addresses) || !check && !e.Direct && !e.Pinned { // readdress reports what has become of it
			return nil
		}
		return a.changed(i, e, subnets, why, e.Assign)
	})
}

// available returns a free candidate in the network for each of some addresses, or else the reason.
func available(addresses, candidates []netip.Addr, n *sandbox.Network, running []*resident) (free []netip.Addr, why string) {
	why = "the network " + n.Name + " has another subnet there"
	for _, address := range addresses {
		at := slices.IndexFunc(candidates, func(c netip.Addr) bool { return c.Is4() == address.Is4() && n.Contains(c) })
		if at < 0 {
			return nil, why
		}
		if user := slices.IndexFunc(running, func(r *resident) bool { return slices.Contains(r.addresses, candidates[at]) }); user >= 0 {
			return nil, fmt.Sprintf("%v has it there", running[user])
		}
		free = append(free, candidates[at])
	}
	return free, why
}

// changed reports an endpoint that does not keep its addresses. now are its new ones, if they are known. subnets are those of the group on this host.
func (a *arrival) changed(i *incoming, e *sandbox.Endpoint, subnets []netip.Prefix, why string, now []netip.Addr) error {
	m := i.sandbox.Main()
	what := fmt.Sprintf("container %s gets %s in place of %s (%s)", m.Name, cmp.Or(listOf(now), "another address"), listOf(e.Addresses), why)
	reused := slices.ContainsFunc(a.known(e), func(old netip.Addr) bool {
		return !slices.Contains(now, old) && (&sandbox.Network{Subnets: subnets}).Contains(old)
	})
	switch {
	case e.Direct:
		return sandbox.Refusef("define the network alike on both hosts", "container %s cannot keep %s on the destination: %s", m.Name, listOf(e.Addresses), why)
	case e.Pinned:
		return m.Degrade(a.config.Options, "make that address available on the destination", "%s, although it was started with that address", what)
	case a.cached(e) && reused:
		return m.Degrade(a.config.Options, "make that address available on the destination, or remove the network there", "%s: the other containers of its group keep their connections to it, but may have cached that address", what)
	case a.cached(e):
		m.Warn(migrate.CodeRecreated, "no action needed", "%s: within its group, the old address leads to it until the containers restart", what)
	default:
		m.Warn(migrate.CodeRecreated, "have clients use a published port at a service address (--with-address)", "%s: its connections continue", what)
	}
	return nil
}

// directAddresses returns the addresses that the source answers for until the commit.
func (i *incoming) directAddresses() (all []netip.Addr) {
	for _, e := range i.endpoints {
		if e.Direct {
			all = append(all, e.Addresses...)
		}
	}
	return all
}

// readdress learns the addresses of the started containers, and which former ones must still lead to them.
func (a *arrival) readdress(ctx context.Context) error {
	moved := make(image.Readdressing)
	var subnets []netip.Prefix
	for _, i := range a.members {
		if i.sandbox.Network == nil {
			continue
		}
		if err := a.learnAddresses(ctx, i, moved); err != nil {
			return err
		}
		subnets = append(subnets, i.plan.Network.Addresses...)
	}
	var former []image.FormerAddress
	err := a.eachEndpoint(func(i *incoming, e *sandbox.Endpoint) error {
		now := convert.Each(e.Addresses, moved.Of)
		for _, was := range a.known(e) {
			if at := slices.IndexFunc(now, func(a netip.Addr) bool { return a.Is4() == was.Is4() }); a.cached(e) && at >= 0 {
				former = appendNew(former, []image.FormerAddress{{Former: was, Current: now[at]}})
				if was != now[at] { // a connection to a former address is restored without that translation
					moved[was] = now[at]
				}
			}
		}
		if slices.Equal(now, e.Addresses) {
			return nil
		}
		return a.changed(i, e, subnets, "the destination has assigned it", now)
	})
	if err != nil {
		return err
	}
	done := make(map[netip.Prefix]bool) // namespaces, by their first address
	for _, i := range a.members {
		n := i.plan.Network
		if i.readdressing = moved; n == nil {
			continue
		}
		reachable := func(a netip.Addr) bool {
			return slices.ContainsFunc(n.Addresses, func(p netip.Prefix) bool { return p.Contains(a) })
		}
		if !done[n.Addresses[0]] {
			n.Former = slices.DeleteFunc(slices.Clone(former), func(f image.FormerAddress) bool { return reachable(f.Former) || !reachable(f.Current) })
		}
		done[n.Addresses[0]] = true
		err := sandbox.InNetwork(i.sandbox.Main().Placeholder, func() (err error) {
			i.plan.ARPIgnore, err = worker.ARPIgnore() // no worker has changed it yet
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// learnAddresses adds a container's changed addresses to moved.
func (a *arrival) learnAddresses(ctx context.Context, i *incoming, moved image.Readdressing) error {
	m := i.sandbox.Main()
	if a.provider == nil {
		return fmt.Errorf("%s cannot assign an address", m.Manager)
	}
	given, err1 := a.provider.Addresses(ctx, m.Instance)
	own, _, err2 := addressesOf(m.Placeholder)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	for at := range i.endpoints {
		e := &i.endpoints[at]
		now := given[e.Network.Name]
		if e.Network.Name == "" {
			now = convert.Each(own, netip.Prefix.Addr)
		}
		if !slices.EqualFunc(now, e.Addresses, func(a, b netip.Addr) bool { return a.Is4() == b.Is4() }) || len(own) == 0 {
			return sandbox.Refusef("define the network alike on both hosts", "container %s has %s on the source, but gets %s on the destination", m.Name, listOf(e.Addresses), cmp.Or(listOf(now), "no address"))
		}
		for at, was := range e.Addresses {
			if was != now[at] {
				moved[was] = now[at]
			}
		}
	}
	there := i.sandbox.Network.Addresses
	for _, p := range there[1:] {
		if p.IsSingleIP() && p.Addr().Is4() { // release 5088287 has left it
			moved[p.Addr()] = moved.Of(there[0].Addr())
		}
	}
	i.plan.Network = networkWith(own, func(a netip.Addr) bool { return slices.Contains(i.directAddresses(), a) })
	return nil
}
