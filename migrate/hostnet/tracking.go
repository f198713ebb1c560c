package hostnet

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// untranslated is the entry that a destination assumes for a TCP connection unless
// the image has another. Servers nearly always have the lower port.
func untranslated(f Flow) conntrack.Entry {
	return conntrack.Entry{Local: f.Local, Remote: f.Remote, WireLocal: f.Local, WireRemote: f.Remote, Inbound: f.Local.Port() < f.Remote.Port()}
}

// tcpFlows lists the connections of an image, including those that the program has closed.
func tcpFlows(m *image.Image) []Flow {
	flows, view := Connected(m), NewView(m.Addresses, nil)
	for _, s := range m.Orphans {
		if f := FlowOf(s); !view.Stays(f) {
			flows = append(flows, f)
		}
	}
	return flows
}

// A Tracker reads the source's conntrack entries during one migration. The zero
// value is ready for use by one goroutine at a time.
type Tracker struct {
	known map[Flow]conntrack.Entry
}

// Prime reads entries before the freeze. A NAT binding never changes.
func (t *Tracker) Prime(flows []Flow) error {
	t.known = nil
	return t.read(flows)
}

func (t *Tracker) read(flows []Flow) error {
	if t.known == nil {
		t.known = make(map[Flow]conntrack.Entry)
	}
	var unknown []conntrack.Entry
	for _, f := range flows {
		if _, ok := t.known[f]; !ok {
			unknown = append(unknown, untranslated(f))
		}
	}
	found, err := conntrack.Lookup(unknown)
	if err != nil {
		return err
	}
	for _, e := range slices.Concat(unknown, found) {
		t.known[Flow{Local: e.Local, Remote: e.Remote}] = e
	}
	return nil
}

// Dump adds to m.Tracked the entries that the destination cannot derive, for the
// image's sockets and the queued connections. It may be repeated as the image grows.
func (t *Tracker) Dump(m *image.Image, migrating []netip.Prefix, queued []Flow) error {
	if !conntrack.Active() {
		return nil
	}
	flows := slices.Concat(tcpFlows(m), queued)
	entries, err := udpEntries(m, NewView(migrating, nil))
	if err := errors.Join(err, t.read(flows)); err != nil {
		return err
	}
	for _, f := range flows {
		if e := t.known[f]; e != untranslated(f) {
			entries = append(entries, e)
		}
	}
	if len(entries) == 0 {
		return nil
	}
	own, err := LocalAddresses()
	listed := make(map[image.Tracked]bool)
	for _, e := range m.Tracked {
		listed[e] = true
	}
	for _, e := range entries {
		// A peer on this host shares the entry, and keeps it.
		if e := image.Tracked(e); !own.Has(e.Remote.Addr()) && !listed[e] {
			m.Tracked, listed[e] = append(m.Tracked, e), true
		}
	}
	return err
}

// udpEntries reads the entries of connected UDP sockets at migrating addresses.
// Datagrams are never forwarded, so a binding to an address that stays is useless.
func udpEntries(m *image.Image, view View) ([]conntrack.Entry, error) {
	var sockets []conntrack.Entry
	for i := range m.Files {
		if s := m.Files[i].UDP; s != nil && s.Remote.Port() != 0 {
			if f := forward.Plain(Flow{Local: s.Local, Remote: s.Remote}); !view.Stays(f) {
				sockets = append(sockets, conntrack.Entry{UDP: true, Local: f.Local, Remote: f.Remote})
			}
		}
	}
	entries, err := conntrack.Lookup(sockets)
	return slices.DeleteFunc(entries, func(e conntrack.Entry) bool { return view.Stays(Flow{Local: e.WireLocal}) }), err
}

// Entries returns the conntrack entries that this host needs for an image: the
// carried ones, and one for each other connection. A host that does not track
// connections needs only NAT bindings.
func Entries(m *image.Image, carried []image.Tracked) []image.Tracked {
	if !conntrack.Active() && !slices.ContainsFunc(carried, func(t image.Tracked) bool { return t.Translated() }) {
		return nil
	}
	return slices.Concat(carried, derive(tcpFlows(m), carried))
}

// derive returns entries for the flows that have none.
func derive(flows []Flow, have []image.Tracked) (entries []image.Tracked) {
	listed := make(map[Flow]bool)
	for _, e := range have {
		if !e.UDP {
			listed[Flow{Local: e.Local, Remote: e.Remote}] = true
		}
	}
	for _, f := range flows {
		if !listed[f] {
			entries = append(entries, image.Tracked(untranslated(f)))
		}
	}
	return entries
}

// Track creates entries at the destination, in place of any from an earlier visit.
// The live entry of a peer on this host is kept unless a NAT binding replaces it.
func Track(entries []image.Tracked) error {
	if len(entries) == 0 {
		return nil
	}
	own, err := LocalAddresses()
	if err != nil {
		return err
	}
	arriving := make(map[Flow]bool)
	for _, e := range entries {
		arriving[Flow{Local: e.Local, Remote: e.Remote}] = true
	}
	var shared, sole []conntrack.Entry
	for _, e := range entries {
		if own.Has(e.Remote.Addr()) && !e.Translated() && !arriving[Flow{Local: e.Remote, Remote: e.Local}] {
			shared = append(shared, conntrack.Entry(e))
		} else {
			sole = append(sole, conntrack.Entry(e))
		}
	}
	return errors.Join(conntrack.Replace(sole), conntrack.Add(shared))
}

// TrackQueued is Track for the connections from accept queues that have no entry yet.
func TrackQueued(flows []Flow, have []image.Tracked) error {
	if !conntrack.Active() {
		return nil
	}
	return Track(derive(flows, have))
}

// TrackClosed creates entries for sockets in TIME-WAIT, so that they hear a repeated FIN.
func TrackClosed(sockets []tcprepair.TimeWait) error {
	if !conntrack.Active() {
		return nil
	}
	var entries []conntrack.Entry
	for _, s := range sockets {
		entries = append(entries, untranslated(forward.Plain(Flow{Local: s.Local, Remote: s.Remote})))
	}
	return conntrack.AddClosed(entries)
}

// Untrack deletes the source's entries of connections that have left. It keeps an
// entry that a peer on this host shares, or that reserves a port of this host for
// source NAT.
func Untrack(m *image.Image, queued []Flow) error {
	if !conntrack.Active() {
		return nil
	}
	own, err1 := LocalAddresses()
	accepted, err2 := Accepted()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	flows := slices.Concat(tcpFlows(m), queued)
	leaving := SetOf(flows)
	var stale []conntrack.Entry
	for _, e := range slices.Concat(m.Tracked, derive(flows, m.Tracked)) {
		peer := Flow{Local: e.Remote, Remote: e.Local}
		shared := !leaving[peer] && (own.Has(e.Remote.Addr()) || accepted[peer])
		reserves := !e.Inbound && e.Local != e.WireLocal && own[e.WireLocal.Addr()]
		if !shared && !reserves {
			stale = append(stale, conntrack.Entry(e))
		}
	}
	return conntrack.Delete(stale)
}
