package netsock

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/internal/diag"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// WildcardAddresses classifies the service addresses at which a wildcard listener of a tree is reachable. An address is served
// if the tree has a socket at it or no other process listens, and ambiguous if another process has a wildcard listener too.
// It is neither if only another process has a socket at it.
func WildcardAddresses(m *image.Image, service []netip.Prefix, pids []int) (served, ambiguous []netip.Prefix, err error) {
	candidates := slices.DeleteFunc(slices.Clone(service), func(p netip.Prefix) bool {
		return !slices.ContainsFunc(m.Files, func(f image.File) bool {
			return takes(&f, p.Addr()) && (f.TCP != nil || LocalOf(&f).Port() < diag.FirstEphemeralPort)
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
	sockets, err := diag.ListInet()
	if err != nil {
		return nil, err
	}
	byInode := make(map[uint32]netip.Addr)
	for _, s := range sockets {
		if at := s.Local.Addr(); s.Inode != 0 && (!at.IsUnspecified() || s.IsWildcardServer()) {
			byInode[s.Inode] = at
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
