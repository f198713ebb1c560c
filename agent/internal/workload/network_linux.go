package workload

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// addressesOf returns those of the interfaces in a process's network namespace, IPv4 first, and those that release 5088287 has left on its loopback device.
func addressesOf(pid int) (own, retained []netip.Prefix, err error) {
	var addresses []netlink.Addr
	err = sandbox.InNetwork(pid, func() (err error) {
		addresses, err = dump.Addresses(unix.AF_UNSPEC)
		return err
	})
	const loopbackIndex = 1
	for _, a := range addresses {
		switch p, _ := netip.ParsePrefix(a.IPNet.String()); {
		case !p.Addr().IsGlobalUnicast():
		case a.LinkIndex == loopbackIndex:
			retained = append(retained, p)
		default:
			own = append(own, p)
		}
	}
	slices.SortStableFunc(own, func(a, b netip.Prefix) int { return a.Addr().BitLen() - b.Addr().BitLen() })
	return own, retained, err
}

// isDirect reports a network on which other hosts reach a container without NAT. The host routes for
// a bridge of its own, unless that bridge is the network by which other hosts reach it.
func isDirect(n *sandbox.Network, host hostnet.Addresses) bool {
	return n.Driver != "bridge" || n.Contains(hostnet.Advertised()) || !n.Internal && slices.ContainsFunc(n.Gateways, func(a netip.Addr) bool { return a.Is4() && !host.Has(a) })
}

// networkWith returns the description of a network namespace with these addresses.
func networkWith(addresses []netip.Prefix, direct func(netip.Addr) bool) *image.WorkloadNetwork {
	n := &image.WorkloadNetwork{Addresses: addresses, Shared: direct(addresses[0].Addr())}
	for _, p := range addresses[1:] {
		if direct(p.Addr()) {
			n.Direct = append(n.Direct, p.Addr())
		}
	}
	return n
}

// describeNetwork fills in the network of a sandbox on the source, and returns its [worker.ARPIgnore].
func describeNetwork(s *sandbox.Sandbox, pid int) (arpIgnore string, err error) {
	if !s.Has("net") {
		return "", nil
	}
	own, retained, err1 := addressesOf(pid)
	host, err2 := hostnet.LocalAddresses()
	if err := errors.Join(err1, err2); err != nil || len(own) == 0 {
		return "", err
	}
	if s.IsPod() { // its manager has checked the addresses
		s.Network = &image.WorkloadNetwork{Addresses: own}
		return "", nil
	}
	m, endpoints := s.Main(), make(map[netip.Addr]*sandbox.Endpoint)
	for i := range m.Networks {
		e := &m.Networks[i]
		if !slices.Contains([]string{"bridge", "macvlan", "ipvlan"}, e.Network.Driver) {
			return "", sandbox.Refusef("use a bridge, macvlan or ipvlan network", "the network %s of container %s has the unsupported driver %s", e.Network.Name, m.Name, e.Network.Driver)
		}
		if e.Direct = isDirect(&e.Network, host); len(own) > 1 || own[0].Addr().Is6() || e.Pinned && !e.Direct {
			m.Require(sandbox.FeatureNetworks)
		}
		for _, a := range e.Addresses {
			endpoints[a] = e
		}
		if e.Direct {
			m.Warn(migrate.CodeRecreated, "no action needed", "container %s keeps the address %s and gets a new MAC address", m.Name, listOf(e.Addresses))
		}
	}
	for _, p := range own {
		if endpoints[p.Addr()] == nil {
			return "", sandbox.Refusef("use the host's network, or a network of Podman or Docker", "%s has the address %v, which %s cannot assign on the destination", m.Name, p.Addr(), m.Manager)
		}
	}
	s.Network = networkWith(append(own, retained...), func(a netip.Addr) bool { return endpoints[a] != nil && endpoints[a].Direct })
	err = sandbox.InNetwork(pid, func() (err error) {
		if arpIgnore, err = worker.ARPIgnore(); err == nil {
			s.Network.Former, err = worker.Former()
		}
		return err
	})
	return arpIgnore, err
}

func listOf(addresses []netip.Addr) string {
	return strings.Join(convert.Each(addresses, netip.Addr.String), " and ")
}

// addressesLeftBehind warns of the service addresses that stay although they lead to a published port of a container.
func (m *Managers) addressesLeftBehind(ctx context.Context, found *sandbox.Found, service, along []netip.Prefix) (warnings []migrate.Finding, err error) {
	var staying []netip.Addr
	for _, p := range service {
		if !slices.Contains(along, p) {
			staying = append(staying, p.Addr())
		}
	}
	if len(staying) == 0 || found.Prefix != migrate.ContainerPrefix {
		return nil, nil
	}
	init, _, err := survey.Read(found.PID)
	if err != nil {
		return nil, err
	}
	init.Workload = found.Label()
	monitor, _, err := survey.Read(init.PPID)
	if err != nil {
		return nil, err
	}
	list, err := survey.Classify([]migrate.Process{monitor, init})
	if err != nil {
		return nil, err
	}
	uses, err := m.AddressUses(ctx, list, staying)
	for _, a := range staying {
		if uses[init.PID][a] >= migratev1.Evidence_EVIDENCE_WILDCARD {
			warnings = append(warnings, migrate.Findingf(migrate.CodeAddressStays, fmt.Sprintf("if clients reach this container at that address, add --with-address %v", a),
				"the container has a published port, but service address %v is not migrated", a))
		}
	}
	return warnings, err
}
