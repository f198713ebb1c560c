package pathprobe

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// probeDirect returns why packets cannot be forwarded on a shared link, or "".
func (s *session) probeDirect() string {
	flows := slices.Concat(s.ours.Flows, s.theirs.Flows)
	if len(flows) == 0 { // the process may still open a connection
		flows = []hostnet.Flow{{Local: s.Self}}
	}
	peer, err := s.neighbor(flows)
	if problem := s.agree(err, nil).Problem; problem != "" {
		return problem
	}
	spoofed := fmt.Errorf("the network drops packets that %v sends with another host's address", s.Peer)
	for _, theirs := range []netip.Addr{peer.IPv4, peer.IPv6} {
		i := slices.IndexFunc(s.ours.Addresses, func(a netip.Addr) bool { return a.BitLen() == theirs.BitLen() })
		if i < 0 {
			continue
		}
		if problem := s.cross(peer.Device, probePacket(theirs, s.ours.Addresses[i], s.ours.Nonce, 0), spoofed); problem != "" {
			return problem
		}
	}
	return ""
}

// neighbor checks what can be known from this host's configuration.
func (s *session) neighbor(flows []hostnet.Flow) (forward.Neighbor, error) {
	selected, err := tunnel.Selected()
	if err != nil {
		return forward.Neighbor{}, err
	}
	peer, err := hostnet.DirectPath(flows, s.theirs.Addresses)
	if errors.Is(err, forward.ErrNotNeighbor) {
		return peer, errors.New("the hosts are in different subnets")
	}
	if err != nil {
		return peer, err
	}
	if selected[s.Peer].IsValid() || slices.ContainsFunc(s.ours.Flows, func(f hostnet.Flow) bool { return selected[f.Local.Addr()].IsValid() }) {
		return peer, errors.New("an earlier probe chose the tunnel")
	}
	for _, f := range s.theirs.Flows {
		if owner := f.Local.Addr(); slices.Contains(s.theirs.Addresses, owner) {
			if _, err := forward.Reach([]netip.Addr{owner}); err != nil {
				return peer, fmt.Errorf("%v is not in the subnet of %v", s.Self.Addr(), owner)
			}
		}
		if fails, err := failsReversePath(peer.Device, f.Remote.Addr()); err != nil {
			return peer, fmt.Errorf("checking rp_filter on %v: %w", s.Self.Addr(), err)
		} else if fails {
			return peer, fmt.Errorf("rp_filter on %v drops packets from %v that arrive on %s", s.Self.Addr(), f.Remote.Addr(), peer.Device)
		}
	}
	return peer, nil
}

// failsReversePath reports whether strict rp_filter drops a source's packets on a device.
func failsReversePath(device string, source netip.Addr) (bool, error) {
	if !source.Is4() {
		return false, nil
	}
	var mode string
	for _, name := range []string{"all", device} {
		text, err := os.ReadFile("/proc/sys/net/ipv4/conf/" + name + "/rp_filter")
		if err != nil {
			return false, err
		}
		mode = max(mode, strings.TrimSpace(string(text)))
	}
	if strict := "1"; mode != strict {
		return false, nil
	}
	route, link, err := routeTo(source)
	return err == nil && route.Type == unix.RTN_UNICAST && link.Name != device, err
}

func routeTo(a netip.Addr) (*netlink.Route, *netlink.LinkAttrs, error) {
	routes, err := netlink.RouteGet(a.AsSlice())
	if err != nil || len(routes) == 0 {
		return nil, nil, fmt.Errorf("looking up the route to %v: %w", a, cmp.Or(err, error(unix.ENETUNREACH)))
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return nil, nil, fmt.Errorf("looking up the device for %v: %w", a, err)
	}
	return &routes[0], link.Attrs(), nil
}
