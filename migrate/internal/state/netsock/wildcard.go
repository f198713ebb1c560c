package netsock

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// hostPorts belong to daemons that listen on all addresses of most hosts without serving a service address:
// SSH, DHCP clients, rpcbind, NTP, mDNS and LLMNR.
var hostPorts = []uint16{22, 68, 111, 123, 546, 5353, 5355}

// firstEphemeralPort is the default start of net.ipv4.ip_local_port_range. UDP sockets from there on count as clients.
const firstEphemeralPort = 32768

// WildcardAddresses classifies the service addresses at which a wildcard listener of a tree is reachable. An address is served
// if the tree has a socket at it or no other process listens, and ambiguous if another process has a wildcard listener too.
// It is neither if only another process has a socket at it.
func WildcardAddresses(m *image.Image, service []netip.Prefix, pids []int) (served, ambiguous []netip.Prefix, err error) {
	candidates := slices.DeleteFunc(slices.Clone(service), func(p netip.Prefix) bool {
		return !slices.ContainsFunc(m.Files, func(f image.File) bool {
			return takes(&f, p.Addr()) && (f.TCP != nil || LocalOf(&f).Port() < firstEphemeralPort)
		})
	})
	if len(candidates) == 0 {
		return nil, nil, nil
	}
	others, err := addressesOfOthers(pids)
	if err != nil {
		return nil, nil, err
	}
	for _, p := range candidates {
		switch a := p.Addr(); {
		case IsAmong(m.Addresses, a):
			served = append(served, p)
		case others[a]:
		case others[netip.IPv6Unspecified()], a.Is4() && others[netip.IPv4Unspecified()]:
			ambiguous = append(ambiguous, p)
		default:
			served = append(served, p)
		}
	}
	return served, ambiguous, nil
}

// addressesOfOthers returns the local addresses of sockets outside a tree. The unspecified address stands for a wildcard server.
func addressesOfOthers(pids []int) (map[netip.Addr]bool, error) {
	byInode := make(map[uint32]netip.Addr)
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		for protocol, list := range map[string]func(uint8) ([]*netlink.Socket, error){"TCP": netlink.SocketDiagTCP, "UDP": netlink.SocketDiagUDP} {
			sockets, err := list(family)
			if err != nil {
				return nil, fmt.Errorf("listing %s sockets: %w", protocol, err)
			}
			for _, s := range sockets {
				at := endpointOf(s.ID.Source, s.ID.SourcePort)
				server := s.State == netlink.TCP_LISTEN || protocol == "UDP" && at.Port() < firstEphemeralPort
				if s.INode != 0 && (!at.Addr().IsUnspecified() || server && !slices.Contains(hostPorts, at.Port())) {
					byInode[s.INode] = at.Addr().Unmap()
				}
			}
		}
	}
	// Looking the sockets up in other processes leaves out kernel sockets (VXLAN), and those that the tree has just closed.
	all, err := procfs.All()
	if err != nil {
		return nil, err
	}
	addresses := make(map[netip.Addr]bool)
	for _, pid := range slices.DeleteFunc(all, func(pid int) bool { return slices.Contains(pids, pid) }) {
		inodes, _ := socketsOf([]int{pid})         // it may be exiting
		if len(inodes) == 0 || inTree(pid, pids) { // forked since the inspection
			continue
		}
		if _, err := (procfs.Process{PID: pid}).Stat(); errors.Is(err, procfs.ErrGone) {
			continue
		}
		for inode := range inodes {
			if a, ok := byInode[inode]; ok {
				addresses[a] = true
			}
		}
	}
	return addresses, nil
}
