package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// inNetwork calls f on a thread in the network namespace of a process.
func inNetwork(pid int, f func() error) error {
	namespace, err := os.Open(procfs.Process{PID: pid}.Path("ns/net"))
	if err != nil {
		return err
	}
	defer namespace.Close()
	return osthread.Do(func() error {
		if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			return os.NewSyscallError("setns", err)
		}
		return f()
	})
}

// networkOf describes the network namespace of a process. It returns nil if there is only a loopback device.
func networkOf(pid int) (*image.WorkloadNetwork, error) {
	var addresses []netlink.Addr
	var routes []netlink.Route
	err := inNetwork(pid, func() (err error) {
		if addresses, err = dump.Addresses(unix.AF_UNSPEC); err == nil {
			routes, err = netlink.RouteList(nil, unix.AF_INET)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("reading the network of process %d: %w", pid, err)
	}
	const loopbackIndex = 1
	var own, retained []netip.Prefix
	for _, a := range addresses {
		switch p, _ := netip.ParsePrefix(a.IPNet.String()); {
		case !p.Addr().IsGlobalUnicast():
		case p.Addr().Is6():
			return nil, sandbox.Refusef("use an IPv4 network or the host's network", "the container has the IPv6 address %v, which is not supported", p.Addr())
		case a.LinkIndex == loopbackIndex:
			retained = append(retained, p)
		default:
			own = append(own, p)
		}
	}
	if len(own) == 0 {
		return nil, nil
	}
	if len(own) > 1 {
		return nil, sandbox.Refusef("connect it to one network only", "the container has several addresses: %v", own)
	}
	host, err := hostnet.LocalAddresses()
	// The host routes for a bridge of its own, unless that bridge is the network by which other hosts reach it.
	routed := slices.ContainsFunc(routes, func(r netlink.Route) bool {
		gateway, ok := netip.AddrFromSlice(r.Gw)
		return ok && host.Has(gateway)
	})
	return &image.WorkloadNetwork{Addresses: append(own, retained...), Shared: !routed || own[0].Contains(hostnet.Advertised())}, err
}

// describeNetwork fills in the network of a sandbox on the source.
func describeNetwork(s *sandbox.Sandbox, pid int) (err error) {
	if !s.Has("net") {
		return nil
	}
	if s.Network, err = networkOf(pid); err != nil || s.Network == nil {
		return err
	}
	switch m, address := s.Main(), s.Network.Addresses[0].Addr(); {
	case !m.Addressable:
		return sandbox.Refusef("use the host's network, Podman or Docker", "%s has the address %v, which %s cannot assign on the destination", m.Name, address, m.Manager)
	case s.Network.Shared:
		m.Warn(migrate.CodeRecreated, "no action needed", "the container keeps the address %v and gets a new MAC address", address)
	default:
		m.Warn(migrate.CodeRecreated, "have clients use a published port at a service address (--with-address)",
			"the container gets an address on the destination's bridge; its connections keep %v", address)
	}
	return nil
}

// joinNetwork keeps a started container silent, and returns its network on this host.
func joinNetwork(migration string, inventory *image.Image, placeholder int) (*image.WorkloadNetwork, error) {
	if err := inNetwork(placeholder, worker.Mute); err != nil {
		return nil, err
	}
	here, err := networkOf(placeholder)
	if err := errors.Join(err, allowARP(migration)); err != nil {
		return nil, err
	}
	there := inventory.Workload.Network
	if here == nil || here.Shared != there.Shared || there.Shared && here.Addresses[0] != there.Addresses[0] {
		return nil, sandbox.Refusef("define the network alike on both hosts",
			"the container's network on the destination is not of the same kind as the one that gives it %v on the source", there.Addresses[0])
	}
	here.Addresses = worker.AddressesHere(inventory, here.Addresses[0])
	if err := worker.Renumber(new(*inventory), here.Addresses); err != nil {
		return nil, &sandbox.Refusal{Finding: migrate.Findingf(migrate.CodeAddressMissing, "have the program listen on all addresses, or use a macvlan network", "%v", err)}
	}
	return here, nil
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

func arpGuard(migration string) *nftables.Table {
	return &nftables.Table{Family: nftables.TableFamilyNetdev, Name: "pagurus-start-" + migration}
}

// suppressARP keeps a starting container from announcing an address that is still in use on the source.
func suppressARP(migration string, a netip.Addr) error {
	const typeAt, senderAt = 12, 28 // in an Ethernet frame
	devices, err := net.Interfaces()
	if err != nil {
		return err
	}
	b := firewall.Batch{Table: arpGuard(migration), Create: true}
	for _, d := range devices {
		if d.Flags&net.FlagBroadcast == 0 {
			continue
		}
		b.SetChain(firewall.Chain{Name: d.Name, Hook: nftables.ChainHookEgress, Device: d.Name}, firewall.Rule{
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseLLHeader, Offset: typeAt, Len: 2},
			&expr.Cmp{Register: 1, Data: []byte{unix.ETH_P_ARP >> 8, unix.ETH_P_ARP & 0xff}},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseLLHeader, Offset: senderAt, Len: 4},
			&expr.Cmp{Register: 1, Data: a.AsSlice()},
			&expr.Verdict{Kind: expr.VerdictDrop},
		})
	}
	if err := firewall.Commit(&b); err != nil {
		return fmt.Errorf("suppressing ARP for %v: %w", a, err)
	}
	return nil
}

// allowARP undoes suppressARP. Call it once the container itself ignores ARP.
func allowARP(migration string) error { return firewall.Remove(arpGuard(migration)) }
