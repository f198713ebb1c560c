package survey

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/internal/diag"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// A Port is a local endpoint. Its address may be unspecified.
type Port struct {
	At  netip.AddrPort
	UDP bool
}

// Uses is the evidence that processes serve addresses, by PID and address.
type Uses map[int]map[netip.Addr]migratev1.Evidence

func (u Uses) note(pid int, a netip.Addr, e migratev1.Evidence) {
	if e <= u[pid][a] {
		return
	}
	if u[pid] == nil {
		u[pid] = make(map[netip.Addr]migratev1.Evidence)
	}
	u[pid][a] = e
}

// Addresses reports which processes may serve the service addresses. published are the ports of containers by the PID of
// their init. It need not have those that a container's monitor keeps reserved, as Podman's does.
func Addresses(list []migrate.Process, service []netip.Addr, published map[int][]Port) (Uses, error) {
	if len(service) == 0 {
		return nil, nil
	}
	sockets, err := hostSockets()
	if err != nil {
		return nil, err
	}
	byLink, traffic := make(map[string]socket), make(map[Port]migratev1.Evidence)
	for _, s := range sockets {
		if s.inode != 0 {
			byLink[fmt.Sprintf("socket:[%d]", s.inode)] = s
		} else {
			traffic[s.Port] = migratev1.Evidence_EVIDENCE_RECENT
		}
	}
	held, translates := make(map[int][]socket), false
	for _, p := range list {
		if p.Role.Ignored() {
			continue
		}
		if held[p.PID], err = socketsOf(p.PID, byLink); err != nil {
			return nil, err
		}
		if !p.IsContainer() {
			continue
		}
		var ports []socket
		if slices.ContainsFunc(list, func(m migrate.Process) bool { return m.PID == p.PPID && m.Role == migrate.RoleSystem }) {
			if ports, err = socketsOf(p.PPID, byLink); err != nil {
				return nil, err
			}
		}
		for _, port := range published[p.PID] {
			ports = append(ports, socket{Port: port, listening: true, v6only: true})
		}
		held[p.PID], translates = append(held[p.PID], ports...), translates || len(ports) > 0
	}
	if translates {
		if err := noteTranslated(traffic, service); err != nil {
			return nil, err
		}
	}
	uses := make(Uses)
	for pid, sockets := range held {
		for _, s := range asWildcards(sockets) {
			for _, a := range service {
				uses.note(pid, a, s.evidence(a, traffic))
			}
		}
	}
	return uses, nil
}

// asWildcards gives the wildcard address to the listeners of a process that has one for each address, as BIND does.
func asWildcards(all []socket) []socket {
	local := make(map[uint16][]netip.Addr)
	for _, s := range all {
		if s.listening {
			local[s.At.Port()] = append(local[s.At.Port()], s.At.Addr())
		}
	}
	for i, s := range all {
		if s.listening && hostnet.IsEachAddress(local[s.At.Port()]) {
			all[i].At, all[i].v6only = netip.AddrPortFrom(netip.PrefixFrom(s.At.Addr(), 0).Masked().Addr(), s.At.Port()), true
		}
	}
	return all
}

func socketsOf(pid int, byLink map[string]socket) (all []socket, err error) {
	links, err := procfs.Process{PID: pid}.FDLinks()
	if err != nil && !procfs.Gone(err) {
		return nil, fmt.Errorf("listing the sockets of process %d: %w", pid, err)
	}
	for _, l := range links {
		if s, ok := byLink[l.Target]; ok {
			all = append(all, s)
		}
	}
	return all, nil
}

// noteTranslated adds the connections to published ports, which have no socket on the host.
func noteTranslated(traffic map[Port]migratev1.Evidence, service []netip.Addr) error {
	return conntrack.EachInbound(func(e conntrack.Entry, established bool) {
		if !e.Translated() || !slices.Contains(service, e.WireLocal.Addr()) {
			return
		}
		port, evidence := Port{e.WireLocal, e.UDP}, migratev1.Evidence_EVIDENCE_RECENT
		if established {
			evidence = migratev1.Evidence_EVIDENCE_BOUND
		}
		traffic[port] = max(traffic[port], evidence)
	})
}

// evidence is that of this socket for an address. traffic has that of connections which no process of the host holds.
func (s socket) evidence(a netip.Addr, traffic map[Port]migratev1.Evidence) migratev1.Evidence {
	switch local, port := s.At.Addr(), s.At.Port(); {
	case local == a:
		return migratev1.Evidence_EVIDENCE_BOUND
	case !local.IsUnspecified() || !s.listening || s.UDP && port >= diag.FirstEphemeralPort,
		local.Is4() && a.Is6(), local.Is6() && a.Is4() && s.v6only:
		return migratev1.Evidence_EVIDENCE_UNSPECIFIED
	case slices.Contains(diag.HostPorts, port):
		return migratev1.Evidence_EVIDENCE_HOST_PORT
	default:
		return max(migratev1.Evidence_EVIDENCE_WILDCARD, traffic[Port{netip.AddrPortFrom(a, port), s.UDP}])
	}
}
