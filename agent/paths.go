package agent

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
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/pathprobe"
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

// network is the service by which coordinators have paths probed.
type network struct {
	migratev1.UnimplementedNetworkServer
	agent *Agent
}

// ProbePath tests the paths from this host to a destination.
func (n network) ProbePath(ctx context.Context, req *migratev1.ProbePathRequest) (*migratev1.ProbePathResponse, error) {
	pages, err1 := netip.ParseAddrPort(req.GetPageAddress())
	flows, err2 := connectionsOf[hostnet.Flow](req.GetUse().GetForwarded())
	if err := errors.Join(err1, err2); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	addresses, err := hostnet.LocalAddresses()
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	own, foreign := addresses.Split(flows)
	resp := &migratev1.ProbePathResponse{Foreign: connectionsToProto(foreign)}
	if req.GetOnlyIfOwner() {
		if flows = own; len(own) == 0 || req.GetDestinationHost() == n.agent.config.Host {
			return resp, nil
		}
	}
	blockers, warnings, err := n.agent.probePath(ctx, req, pages, flows)
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	resp.Blockers, resp.Warnings = findingsToProto(blockers), findingsToProto(warnings)
	return resp, nil
}

func (a *Agent) probePath(ctx context.Context, req *migratev1.ProbePathRequest, pages netip.AddrPort, flows []hostnet.Flow) (blockers, warnings []migrate.Finding, err error) {
	from, to := a.config.Host, req.GetDestinationHost()
	conn, err := a.dialPages(ctx, to, pages.String())
	if err != nil {
		return []migrate.Finding{migrate.Findingf(migrate.CodeNetworkPath,
			fmt.Sprintf("allow TCP port %d from %v in the firewall of %s", pages.Port(), a.config.Advertise, to),
			"%s cannot reach the page port of %s: %v", from, to, err)}, nil, nil
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := errors.Join(conn.SetDeadline(time.Now().Add(probeTimeout)), wire.WriteHello(conn, wire.Hello{Probe: true})); err != nil {
		return nil, nil, err
	}
	result := pathprobe.Result{Firewalled: true} // unless a probe finds otherwise
	if !req.GetDropConnections() {
		if result, err = pathprobe.Ask(conn, a.probeHosts(pages.Addr()), flows); err != nil {
			return nil, nil, err
		}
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

// answerProbe is the destination's side of probePath.
func (a *Agent) answerProbe(conn net.Conn, peer string) error {
	address, ok := a.advertised()[peer]
	if !ok { // gossip lags, but its certificate shows that it is a member
		remote, _ := netip.ParseAddrPort(conn.RemoteAddr().String())
		address = remote.Addr()
	}
	if err := conn.SetDeadline(time.Now().Add(probeTimeout)); err != nil {
		return err
	}
	// The peer reports failures, and hangs up early if it only tests the page port.
	_ = pathprobe.Answer(conn, a.probeHosts(address))
	conn.Close()
	return nil
}

func (a *Agent) probeHosts(peer netip.Addr) pathprobe.Hosts {
	self, _ := netip.ParseAddrPort(a.around.PageAddress) // a listener's address
	members := slices.Collect(maps.Values(a.advertised()))
	return pathprobe.Hosts{Self: self, Peer: peer, Other: func(a netip.Addr) bool { return a != peer && slices.Contains(members, a) }}
}

// advertised returns the address of each live agent, according to gossip.
func (a *Agent) advertised() map[string]netip.Addr {
	if a.group == nil {
		return nil
	}
	all := make(map[string]netip.Addr)
	for _, m := range a.group.Heard() {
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

// networkUse summarizes an inventory for ProbePath.
func networkUse(m *image.Image) *migratev1.NetworkUse {
	var sample []hostnet.Flow
	peers := make(map[netip.Addr][]netip.Addr)
	for _, f := range hostnet.Forwarded(m) {
		if seen := peers[f.Local.Addr()]; len(seen) < maxSample && !slices.Contains(seen, f.Remote.Addr()) {
			peers[f.Local.Addr()], sample = append(seen, f.Remote.Addr()), append(sample, f)
		}
	}
	use := &migratev1.NetworkUse{Forwarded: connectionsToProto(sample)}
	for _, l := range resource.Listeners(m) {
		if port := uint32(l.Port()); !l.Addr().IsLoopback() && len(use.Ports) < maxSample && !slices.Contains(use.Ports, port) {
			use.Ports = append(use.Ports, port)
		}
	}
	return use
}
