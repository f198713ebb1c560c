package network

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/agent/internal/network/pathprobe"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/migrate/wire"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// probeTimeout bounds a probe whose peer has stopped answering.
const probeTimeout = 20 * time.Second

// A Host is the agent's view of the paths to other hosts.
type Host struct {
	*daemon.Daemon
	Group       *member.Group
	Advertise   netip.Addr
	PageAddress string
	Dial        func(ctx context.Context, host, address string) (net.Conn, error)

	tunnelPeers sync.Map // the netip.Addr of each host whose last probe for a detour has succeeded
}

// ProbePath tests the paths to a destination whose page listener is at pages, for the flows that would be forwarded.
func (h *Host) ProbePath(ctx context.Context, req *migratev1.ProbePathRequest, pages netip.AddrPort, flows []hostnet.Flow) (blockers, warnings []migrate.Finding, err error) {
	from, to := h.Host, req.GetDestinationHost()
	routed, err := convert.Parse(req.GetRoutedAddresses(), netip.ParseAddr)
	if err != nil {
		return nil, nil, err
	}
	conn, err := h.Dial(ctx, to, pages.String())
	if err != nil {
		return []migrate.Finding{migrate.Findingf(migrate.CodeNetworkPath,
			fmt.Sprintf("allow TCP port %d from %v in the firewall of %s", pages.Port(), h.Advertise, to),
			"%s cannot reach the page port of %s: %v", from, to, err)}, nil, nil
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := errors.Join(conn.SetDeadline(time.Now().Add(probeTimeout)), wire.WriteHello(conn, wire.Hello{Probe: true})); err != nil {
		return nil, nil, err
	}
	result := pathprobe.Result{Firewalled: true} // unless a probe finds otherwise
	if req.GetDropConnections() {
		flows = nil
	}
	if !req.GetDropConnections() || len(routed) > 0 {
		if result, err = pathprobe.Ask(conn, h.probeHosts(pages.Addr()), flows, len(routed) > 0); err != nil {
			return nil, nil, err
		}
	}
	if h.noteTunnel(to, pages.Addr(), result); result.Detour {
		warnings = detourWarnings(pages, routed, result.Tunnel)
	} else if len(routed) > 0 {
		warnings = detourWarnings(pages, routed, "the agent on "+to+" is of an earlier release")
	}
	switch {
	case len(flows) == 0:
	case result.Err() != nil:
		blockers = append(blockers, migrate.Findingf(migrate.CodeNetworkPath,
			fmt.Sprintf("allow UDP port %d, including fragments, in both directions between %s and %s, or reset the connections with --drop-connections", pages.Port(), from, to),
			"%s cannot forward the process's TCP connections to %s: %v", from, to, result.Err()))
	case result.Direct != "":
		warnings = append(warnings, migrate.Findingf(migrate.CodeForwarded, "no action needed",
			"%s forwards connections to %s through a VXLAN tunnel on UDP port %d, because %s", from, to, pages.Port(), result.Direct))
	}
	if result.Firewalled || result.Direct != "" {
		for _, port := range filteredPorts(ctx, pages.Addr(), req.GetUse().GetPorts()) {
			warnings = append(warnings, migrate.Findingf(migrate.CodePortFiltered,
				fmt.Sprintf("allow TCP port %d for the service's clients in the firewall of %s", port, to),
				"a firewall blocks TCP port %d on %s, as seen from %s: existing connections migrate, but new clients may not get through", port, to, from))
		}
	}
	return blockers, warnings, nil
}

// AnswerProbe is the destination's side of ProbePath.
func (h *Host) AnswerProbe(conn net.Conn, peer string) error {
	address, ok := h.advertised()[peer]
	if !ok { // gossip lags, but its certificate shows that it is a member
		remote, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
		address = remote.Addr()
	}
	if err := conn.SetDeadline(time.Now().Add(probeTimeout)); err != nil {
		return err
	}
	// The peer reports failures, and hangs up early if it only tests the page port.
	result, _ := pathprobe.Answer(conn, h.probeHosts(address))
	h.noteTunnel(peer, address, result)
	conn.Close()
	return nil
}

func (h *Host) noteTunnel(peer string, address netip.Addr, r pathprobe.Result) {
	if r.Tunnel != "" {
		h.tunnelPeers.Delete(peer)
	} else if r.Detour {
		h.tunnelPeers.Store(peer, address)
	}
}

func (h *Host) probeHosts(peer netip.Addr) pathprobe.Hosts {
	self, _ := netip.ParseAddrPort(h.PageAddress) // a listener's address
	members := slices.Collect(maps.Values(h.advertised()))
	return pathprobe.Hosts{Self: self, Peer: peer, Other: func(a netip.Addr) bool { return a != peer && slices.Contains(members, a) }}
}

// advertised returns the address of each live agent, according to gossip.
func (h *Host) advertised() map[string]netip.Addr {
	all := make(map[string]netip.Addr)
	for _, m := range h.Group.Heard() {
		if at, err := netip.ParseAddrPort(m.Meta.GRPC); err == nil && m.Role == trust.RoleAgent && m.Status == member.Alive {
			all[m.Name] = at.Addr()
		}
	}
	return all
}

// filteredPorts returns the ports of a host that neither accept nor refuse a connection.
func filteredPorts(ctx context.Context, host netip.Addr, ports []uint32) []uint32 {
	dialer := net.Dialer{Timeout: 1500 * time.Millisecond} // allows one retransmission
	ports = slices.Clone(ports[:min(len(ports), maxSample)])
	var all sync.WaitGroup
	for i, port := range ports {
		all.Go(func() {
			conn, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(host, uint16(port)).String())
			if err == nil {
				conn.Close()
			}
			if err == nil || errors.Is(err, unix.ECONNREFUSED) {
				ports[i] = 0
			}
		})
	}
	all.Wait()
	return slices.DeleteFunc(ports, func(port uint32) bool { return port == 0 })
}

// maxSample bounds the probed ports, and the probed peers of each local address.
const maxSample = 32

// Use summarizes an inventory for ProbePath.
func Use(m *image.Image) *migratev1.NetworkUse {
	var sample []hostnet.Flow
	peers := make(map[netip.Addr][]netip.Addr)
	for _, f := range hostnet.Forwarded(m) {
		if seen := peers[f.Local.Addr()]; len(seen) < maxSample && !slices.Contains(seen, f.Remote.Addr()) {
			peers[f.Local.Addr()], sample = append(seen, f.Remote.Addr()), append(sample, f)
		}
	}
	use := &migratev1.NetworkUse{Forwarded: convert.Connections(sample)}
	for _, l := range resource.Listeners(m) {
		if port := uint32(l.Port()); !l.Addr().IsLoopback() && len(use.Ports) < maxSample && !slices.Contains(use.Ports, port) {
			use.Ports = append(use.Ports, port)
		}
	}
	return use
}
