package hostnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"

	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// unreachable maps a host's advertised address to the error of its last path probe.
var unreachable sync.Map

// RecordProbe remembers whether connections can be forwarded to a host. A process
// that opens its first connection after preflight must not take a path that failed.
func RecordProbe(host netip.Addr, failure error) {
	if failure == nil {
		unreachable.Delete(host)
	} else {
		unreachable.Store(host, failure)
	}
}

// Path returns the next hop for flows to the host with these addresses, of which
// the advertised one comes first. It is the tunnel if a probe has selected that.
func Path(flows []Flow, there []netip.Addr) (forward.Neighbor, error) {
	if len(there) == 0 {
		return forward.Reach(nil)
	}
	if failure, ok := unreachable.Load(there[0]); ok {
		return forward.Neighbor{}, failure.(error)
	}
	selected, err := tunnel.Selected()
	if err != nil {
		return forward.Neighbor{}, err
	}
	peer, ok := selected[there[0]]
	if !ok {
		return DirectPath(flows, there)
	}
	n := forward.Neighbor{Device: tunnel.Device, IPv4: peer}
	if i := slices.IndexFunc(there, func(a netip.Addr) bool { return a.Is6() && selected[a] == peer }); i >= 0 {
		n.IPv6 = there[i]
	} else if uses(flows, true) {
		return n, fmt.Errorf("the host %v has no IPv6 address", peer)
	}
	return n, nil
}

// DirectPath is Path without the tunnel.
func DirectPath(flows []Flow, there []netip.Addr) (forward.Neighbor, error) {
	there = slices.DeleteFunc(slices.Clone(there), func(a netip.Addr) bool { return !uses(flows, a.Is6()) })
	n, err := forward.Reach(there)
	if err == nil && (uses(flows, false) && !n.IPv4.IsValid() || uses(flows, true) && !n.IPv6.IsValid()) {
		err = fmt.Errorf("%w for both IPv4 and IPv6 on one device: %v", forward.ErrNotNeighbor, there)
	}
	return n, err
}

func uses(flows []Flow, ipv6 bool) bool {
	return slices.ContainsFunc(flows, func(f Flow) bool { return f.Local.Addr().Is6() == ipv6 })
}

// MTU returns the size to which held segments are cut for a next hop.
func MTU(to forward.Neighbor) (int, error) {
	if to.Device == tunnel.Device {
		const fitsAnyPath = 1280 // the device itself accepts any size
		return fitsAnyPath, nil
	}
	link, err := netlink.LinkByName(to.Device)
	if err != nil {
		return 0, fmt.Errorf("looking up %s: %w", to.Device, err)
	}
	return link.Attrs().MTU, nil
}

// ExpectReplies has the tunnel relay replies for flows that are about to leave this
// host, before their forwarding is installed.
func ExpectReplies(flows []Flow) error {
	addresses, err := LocalAddresses()
	if err != nil {
		return err
	}
	own, _ := addresses.Split(flows)
	return tunnel.Expect(own)
}

// UseTunnel selects the tunnel as the path to a host. Connections that are already
// forwarded there change over too, because reverse-path filtering at that host will
// expect them from the tunnel.
func UseTunnel(peer netip.Addr, addresses []netip.Addr, mtu int) error {
	own, err := LocalAddresses()
	if err != nil {
		return err
	}
	// Hosts often share a private address, such as that of a container bridge.
	addresses = slices.DeleteFunc(slices.Concat([]netip.Addr{peer}, addresses), own.Has)
	if err := tunnel.Select(peer, addresses, mtu); err != nil {
		return err
	}
	RecordProbe(peer, nil)
	all, err := forward.List()
	for _, f := range all {
		if f.To.Device != tunnel.Device && f.To.IPv4 == peer || !f.To.IPv4.IsValid() && slices.Contains(addresses, f.To.IPv6) {
			err = errors.Join(err, Redirect(f.Flows, addresses))
		}
	}
	return err
}

// IdleTunnelPeers lists the tunnel's peers that no connection depends on.
func IdleTunnelPeers() ([]netip.Addr, error) {
	peers, err := tunnel.Peers()
	if len(peers) == 0 {
		return nil, err
	}
	selected, err1 := tunnel.Selected()
	forwards, err2 := forward.List()
	accepted, err3 := Accepted()
	if err := errors.Join(err1, err2, err3); err != nil {
		return nil, err
	}
	busy := make(map[netip.Addr]bool)
	for _, f := range forwards {
		busy[f.To.IPv4] = true
	}
	for f := range accepted {
		busy[selected[f.Local.Addr()]] = true
	}
	return slices.DeleteFunc(peers, func(peer netip.Addr) bool { return busy[peer] }), nil
}
