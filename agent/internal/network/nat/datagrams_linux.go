package nat

import (
	"errors"
	"slices"

	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// LookupUDP returns the entries of the clients that send datagrams to a published port at a service address.
// Without them, the answers to datagrams that the container has already received would have another source.
func (s *State) LookupUDP(c Container) (all []image.Tracked, err error) {
	found, err := conntrack.UDP(func(e conntrack.Entry, _ bool) bool {
		return c.Network.Has(e.Local.Addr()) && among(c.Service, e.WireLocal.Addr())
	})
	s.Entries = append(slices.DeleteFunc(s.Entries, func(e conntrack.Entry) bool { return e.UDP }), found...)
	for _, e := range found {
		all = append(all, image.Tracked(e))
	}
	return all, err
}

// Divert divides a container's held packets. A SYN, and a datagram of a new client, have no entry on the destination and must
// pass through its NAT: they are returned in wire, as they arrived at this host. direct are those for the container itself.
func (s *State) Divert(c Container, packets []byte) (direct, wire []byte, err error) {
	entryOf := func(h *hold.Header) conntrack.Entry { return conntrack.Entry{UDP: h.UDP, Local: h.To, Remote: h.From} }
	keyOf := func(e conntrack.Entry) conntrack.Entry {
		return conntrack.Entry{UDP: e.UDP, Local: e.Local, Remote: e.Remote}
	}
	carried := make(map[conntrack.Entry]bool)
	for _, e := range s.Entries {
		carried[keyOf(e)] = true
	}
	var unknown []conntrack.Entry
	direct, err1 := hold.Edit(packets, func(h *hold.Header) bool {
		known := !h.UDP && !h.SYN || carried[entryOf(h)] || c.Network.IsDirect(h.To.Addr()) || slices.Contains(c.Group, h.From.Addr())
		if !known {
			unknown = append(unknown, entryOf(h))
		}
		return known
	})
	found, err2 := conntrack.Lookup(unknown)
	translated := make(map[conntrack.Entry]conntrack.Entry)
	for _, e := range found {
		translated[keyOf(e)] = e
	}
	wire, err3 := hold.Edit(packets, func(h *hold.Header) bool {
		e, ok := translated[entryOf(h)]
		h.From, h.To = e.WireRemote, e.WireLocal
		return ok && (h.UDP || h.SYN) && among(c.Service, h.To.Addr())
	})
	// The entries would send the packets back to the bridge.
	return direct, wire, errors.Join(err1, err2, err3, conntrack.Delete(found))
}

// ForgetUDP deletes the entries that lead to a container which has left. A client that goes on
// sending would keep its entry alive, and miss the container when that returns with another address.
func ForgetUDP(n *image.WorkloadNetwork) error {
	return deleteUDP(func(e conntrack.Entry, _ bool) bool { return n.Has(e.Local.Addr()) && e.Translated() })
}

// AdmitUDP deletes the entries of datagrams that reached this host while nothing answered them, which
// would keep their clients from a newly published port.
func AdmitUDP() error {
	own, err := hostnet.LocalAddresses()
	if err != nil {
		return err
	}
	return deleteUDP(func(e conntrack.Entry, replied bool) bool {
		return !replied && !e.Translated() && own.Has(e.Local.Addr()) && !own.Has(e.Remote.Addr())
	})
}

func deleteUDP(match func(conntrack.Entry, bool) bool) error {
	found, err := conntrack.UDP(match)
	return errors.Join(err, conntrack.Delete(found))
}
