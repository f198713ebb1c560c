package hostnet

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

var advertised atomic.Value // netip.Addr

// Advertise records the agent's address. It is the host's own even with a
// single-address prefix, as some clouds assign it.
func Advertise(a netip.Addr) { advertised.Store(a.Unmap()) }

// Advertised returns the agent's address, or an invalid one if none was recorded.
func Advertised() netip.Addr {
	a, _ := advertised.Load().(netip.Addr)
	return a
}

// Addresses has the host's addresses as keys. The value is false for service
// addresses, which have a single-address prefix.
type Addresses map[netip.Addr]bool

// LocalAddresses lists the addresses of this host.
func LocalAddresses() (Addresses, error) {
	list, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("listing this host's addresses: %w", err)
	}
	all := make(Addresses)
	for _, a := range list {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all[p.Addr().Unmap()] = !p.IsSingleIP() || advertised.Load() == p.Addr().Unmap()
		}
	}
	return all, nil
}

// Has reports whether the host receives packets for an address.
func (all Addresses) Has(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	_, ok := all[a]
	return ok || a.IsLoopback()
}

// Split separates the flows at the host's addresses from the others.
func (all Addresses) Split(flows []Flow) (own, foreign []Flow) {
	for _, f := range flows {
		if all.Has(f.Local.Addr()) {
			own = append(own, f)
		} else {
			foreign = append(foreign, f)
		}
	}
	return own, foreign
}

// Reachable lists the addresses at which other hosts can reach this one, with best
// first. Service addresses are left out.
func Reachable(best netip.Addr) ([]netip.Addr, error) {
	own, err := LocalAddresses()
	if err != nil {
		return nil, err
	}
	all := slices.DeleteFunc(slices.SortedFunc(maps.Keys(own), netip.Addr.Compare), func(a netip.Addr) bool {
		return !a.IsGlobalUnicast() || !own[a] || a == best
	})
	if own[best] && best.IsGlobalUnicast() {
		all = slices.Insert(all, 0, best)
	}
	return all, nil
}

// Devices lists the devices on which packets can arrive.
func Devices() ([]string, error) {
	all, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("listing network devices: %w", err)
	}
	var names []string
	for _, d := range all {
		if !hold.IsOwn(d.Name) && !slices.Contains(names, d.Name) { // a dump can repeat one while others change
			names = append(names, d.Name)
		}
	}
	return names, nil
}

// IsEachAddress reports whether a port's local addresses are those of a server that listens on each address of its
// host: they include the loopback or wildcard address, and the host's own or a link-local one.
func IsEachAddress(local []netip.Addr) bool {
	var inner, own bool
	for _, a := range local {
		a = a.Unmap()
		inner, own = inner || a.IsLoopback() || a.IsUnspecified(), own || a.IsLinkLocalUnicast() || a == Advertised() && !a.IsLoopback()
	}
	return inner && own
}
