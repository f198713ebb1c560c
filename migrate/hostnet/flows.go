package hostnet

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// A Flow is the two endpoints of a connection.
type Flow = forward.Flow

// FlowOf returns a socket's flow, with addresses as they are in packets.
func FlowOf(s *tcprepair.Socket) Flow { return forward.Plain(Flow{Local: s.Local, Remote: s.Remote}) }

// Reversed returns the flow as the peer sees it.
func Reversed(f Flow) Flow { return Flow{Local: f.Remote, Remote: f.Local} }

// SetOf indexes flows.
func SetOf(flows []Flow) map[Flow]bool {
	all := make(map[Flow]bool, len(flows))
	for _, f := range flows {
		all[f] = true
	}
	return all
}

// External leaves out loopback flows, and flows whose other end is in the list too.
func External(flows []Flow) []Flow {
	all := SetOf(flows)
	return slices.DeleteFunc(slices.Clone(flows), func(f Flow) bool { return all[Reversed(f)] || f.Local.Addr().IsLoopback() })
}

// Connected lists the socket flows of an image's TCP connections.
func Connected(m *image.Image) (all []Flow) {
	for i := range m.Files {
		if s := m.Files[i].TCP; s != nil && s.State.Connected() {
			all = append(all, FlowOf(s))
		}
	}
	return all
}

// Queued lists the socket flows of connections from accept queues.
func Queued(queues *image.AcceptQueues) (all []Flow) {
	for _, q := range queues.Queues {
		for _, s := range q.Connections {
			all = append(all, FlowOf(s))
		}
	}
	return all
}

// Forwarded lists the wire flows that must be forwarded to an image's connections.
func Forwarded(m *image.Image) []Flow { return NewView(m.Addresses, m.Tracked).Forwarded(Connected(m)) }

// A View classifies the socket flows of one migration.
type View struct {
	migrating []netip.Prefix
	wire      map[Flow]Flow
}

// NewView takes the service addresses that migrate and the known NAT bindings.
func NewView(migrating []netip.Prefix, tracked []image.Tracked) View {
	v := View{migrating, make(map[Flow]Flow)}
	for _, t := range tracked {
		if !t.UDP && t.Translated() {
			v.wire[Flow{Local: t.Local, Remote: t.Remote}] = Flow{Local: t.WireLocal, Remote: t.WireRemote}
		}
	}
	return v
}

// Wire returns the wire flow of a socket flow.
func (v View) Wire(f Flow) Flow { return cmp.Or(v.wire[f], f) }

// Stays reports whether the flow's local address does not migrate.
func (v View) Stays(f Flow) bool {
	return !slices.ContainsFunc(v.migrating, func(p netip.Prefix) bool { return p.Addr() == f.Local.Addr() })
}

// Staying returns the socket and wire flows whose local address does not migrate.
// The source holds their packets, and the destination accepts them.
func (v View) Staying(sockets []Flow) (all []Flow) {
	for _, f := range sockets {
		if v.Stays(f) {
			all = append(all, f)
		}
		if wire := v.Wire(f); wire != f && v.Stays(wire) {
			all = append(all, wire)
		}
	}
	return all
}

// Forwarded returns the wire flows that the address owner must forward.
func (v View) Forwarded(sockets []Flow) (all []Flow) {
	for _, f := range sockets {
		if wire := v.Wire(f); v.Stays(wire) {
			all = append(all, wire)
		}
	}
	return External(all)
}
