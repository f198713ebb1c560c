package network

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/internal/diag"
	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Detour keeps the routed addresses of a migration reachable through both of its hosts.
type Detour struct {
	Migration string
	Side      migrate.Side // of this host
	Peer      string       // the other host
	Addresses []netip.Addr
}

// Detours manages this host's ends of detours. They outlive the agent, and both methods may be repeated.
type Detours interface {
	OpenDetour(Detour) error
	CloseDetour(migration string) error
}

var _ Detours = (*Host)(nil)

// OpenDetour implements [Detours]. It needs a successful probe of the tunnel to the peer.
func (h *Host) OpenDetour(d Detour) error {
	probed, ok := h.tunnelPeers.Load(d.Peer)
	if !ok {
		return fmt.Errorf("preflight has not found a working tunnel to %s", d.Peer)
	}
	end := tunnel.Detour{Name: d.Migration, Source: d.Side == migrate.SideSource, Peer: probed.(netip.Addr), Addresses: d.Addresses}
	if end.Source {
		if err := checkUnbound(end.Peer, d.Addresses); err != nil {
			return err
		}
	}
	return end.Open()
}

// CloseDetour implements [Detours].
func (h *Host) CloseDetour(migration string) error { return tunnel.CloseDetour(migration) }

// checkUnbound fails if a socket at one of the addresses is bound to an uplink. The kernel would answer its packets from the tunnel with resets.
func checkUnbound(peer netip.Addr, addresses []netip.Addr) error {
	uplinks, err1 := tunnel.Uplinks(peer)
	sockets, err2 := diag.ListInet()
	for _, s := range sockets {
		if name, bound := uplinks[s.Device]; bound && (s.IsWildcardServer() || slices.Contains(addresses, s.Local.Addr())) {
			return fmt.Errorf("the socket at %v is bound to the device %s", s.Local, name)
		}
	}
	return cmp.Or(err1, err2)
}

// detourWarnings explains why a migration will have no detour. tunnelProblem is the probe's.
func detourWarnings(pages netip.AddrPort, routed []netip.Addr, tunnelProblem string) []migrate.Finding {
	const frozen = "the process is frozen while the address hook runs: %v"
	if tunnelProblem != "" {
		hint := fmt.Sprintf("run the same release on both hosts, and allow UDP port %d between them, including fragments", pages.Port())
		return []migrate.Finding{migrate.Findingf(migrate.CodeNetworkPath, hint, frozen, tunnelProblem)}
	}
	if err := checkUnbound(pages.Addr(), routed); err != nil {
		return []migrate.Finding{migrate.Findingf(migrate.CodeNetworkPath, "use --strict to limit the downtime", frozen, err)}
	}
	return nil
}
