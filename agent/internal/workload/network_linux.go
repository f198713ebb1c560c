package workload

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// InNetwork calls f on a thread in the network namespace of a process.
func InNetwork(pid int, f func() error) error {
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

// NetworkOf describes the network namespace of a process. It returns nil if there is only a loopback device.
func NetworkOf(pid int) (*image.WorkloadNetwork, error) {
	var addresses []netlink.Addr
	var routes []netlink.Route
	err := InNetwork(pid, func() (err error) {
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
			return nil, refusef("use an IPv4 network or the host's network", "the container has the IPv6 address %v, which is not supported", p.Addr())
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
		return nil, refusef("connect it to one network only", "the container has several addresses: %v", own)
	}
	host, err := hostnet.LocalAddresses()
	// The host routes for a bridge of its own, unless that bridge is the network by which other hosts reach it.
	routed := slices.ContainsFunc(routes, func(r netlink.Route) bool {
		gateway, ok := netip.AddrFromSlice(r.Gw)
		return ok && host.Has(gateway)
	})
	return &image.WorkloadNetwork{Addresses: append(own, retained...), Shared: !routed || own[0].Contains(hostnet.Advertised())}, err
}

func (d *Description) describeNetwork(pid int) (err error) {
	if !d.Workload.Has("net") {
		return nil
	}
	if d.Workload.Network, err = NetworkOf(pid); err != nil || d.Workload.Network == nil {
		return err
	}
	n := d.Workload.Network
	switch {
	case d.Instance.Manager != Podman && d.Instance.Manager != Docker:
		return refusef("use the host's network, Podman or Docker", "%s has the address %v, which %s cannot assign on the destination", d.Instance.Name, n.Addresses[0].Addr(), d.Instance.Manager)
	case n.Shared:
		d.Warnings = append(d.Warnings, migrate.Findingf(migrate.CodeRecreated, "no action needed", "the container keeps the address %v and gets a new MAC address", n.Addresses[0].Addr()))
	default:
		d.Warnings = append(d.Warnings, migrate.Findingf(migrate.CodeRecreated, "have clients use a published port at a service address (--with-address)",
			"the container gets an address on the destination's bridge; its connections keep %v", n.Addresses[0].Addr()))
	}
	return nil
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

// AllowARP ends the suppression that Start began. Call it once the container itself ignores ARP.
func AllowARP(migration string) error { return firewall.Remove(arpGuard(migration)) }
