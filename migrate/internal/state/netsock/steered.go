package netsock

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A steered socket is one of a port among which a program chooses, by their numbers (SO_ATTACH_REUSEPORT_CBPF).
type steered struct {
	*image.File
	rank inet.Rank
}

// steeredOf lists those of an image, by these numbers.
func steeredOf(m *image.Image) (all []steered) {
	for i := range m.Files {
		var options []inet.Option
		switch f := &m.Files[i]; {
		case f.TCP != nil && !hasConnection(f.TCP):
			options = f.TCP.Options
		case f.UDP != nil:
			options = f.UDP.Options
		}
		if rank, ok := inet.RankOf(options); ok {
			all = append(all, steered{&m.Files[i], rank})
		}
	}
	slices.SortStableFunc(all, func(a, b steered) int { return cmp.Compare(a.rank.Number, b.rank.Number) })
	return all
}

// warnSteered tells of ports of which some sockets stay behind.
func warnSteered(d *kind.TreeDump, m *image.Image) {
	type port struct {
		local netip.AddrPort
		tcp   bool
	}
	all, along := steeredOf(m), make(map[port]int)
	for _, s := range all {
		along[port{LocalOf(s.File), s.TCP != nil}]++
	}
	for _, s := range all {
		p := port{LocalOf(s.File), s.TCP != nil}
		if n, ok := along[p]; ok && n < int(s.rank.Of) {
			d.Warn(migrate.CodeDegraded, "migrate a tree that contains all of these sockets",
				"a BPF program selects among %d sockets at %v by index (SO_ATTACH_REUSEPORT_CBPF); the %d migrated sockets will be renumbered", s.rank.Of, p.local, n)
			delete(along, p)
		}
	}
}

// mustBeAlone reports why a socket with these options may not share its port here: its program would choose among the others
// for good, whatever becomes of the move. list is what lists those of its protocol.
func mustBeAlone(c *kind.Check, local netip.AddrPort, options []inet.Option, list func(family uint8) ([]*netlink.Socket, error)) {
	if _, ok := inet.RankOf(options); !ok || !local.IsValid() {
		return
	}
	family := uint8(unix.AF_INET)
	if local.Addr().Is6() {
		family = unix.AF_INET6
	}
	all, err := list(family)
	if slices.ContainsFunc(all, func(s *netlink.Socket) bool {
		return s.ID.DestinationPort == 0 && endpointOf(s.ID.Source, s.ID.SourcePort) == endpointOf(local.Addr().AsSlice(), local.Port())
	}) {
		err = unix.EADDRINUSE
	}
	mustBind(c, local, err)
}
