package nat

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// State is what one host knows about the connections. It is plain data for the agent's journal.
type State struct {
	// Entries are this host's, with the container's address on this host's bridge as Local.
	Entries []conntrack.Entry `json:"entries,omitempty"`
	// Forward is how the source forwards those whose wire address does not migrate, and Forwarding that it may.
	Forward    *forward.Forward `json:"forward,omitempty"`
	Forwarding bool             `json:"forwarding,omitempty"`
	// Pending says that the destination has not created the entries yet.
	Pending bool `json:"pending,omitempty"`
}

func wireOf(e conntrack.Entry) hostnet.Flow {
	return hostnet.Flow{Local: e.WireLocal, Remote: e.WireRemote}
}

func among(service []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(service, func(p netip.Prefix) bool { return p.Addr() == a })
}

// A Container is the source's view of a container's addresses.
type Container struct {
	Network *image.WorkloadNetwork
	Group   []netip.Addr   // those of the containers that migrate with it, and its own
	Service []netip.Prefix // the host's service addresses that may migrate
}

// current returns the endpoint that the host sees for one of a socket.
func (c Container) current(end netip.AddrPort) netip.AddrPort {
	for i, p := range c.Network.Addresses {
		if i > 0 && p.IsSingleIP() && p.Addr() == end.Addr() { // release 5088287 has left it
			return netip.AddrPortFrom(c.Network.Addresses[0].Addr(), end.Port())
		}
	}
	for _, f := range c.Network.Former {
		if f.Former == end.Addr() {
			return netip.AddrPortFrom(f.Current, end.Port())
		}
	}
	return end
}

func (c Container) onBridge(a netip.Addr) bool {
	return slices.ContainsFunc(c.Network.Addresses, func(p netip.Prefix) bool { return p.Contains(a) })
}

// Lookup returns the entries of the socket flows that can migrate, with the socket's endpoints as Local and Remote. It leaves out
// peers on this host and its bridges, unless they are in the group, and, if drop is set, connections that would have to be forwarded.
func (s *State) Lookup(c Container, flows []hostnet.Flow, drop bool) (all []image.Tracked, err error) {
	sockets := make(map[hostnet.Flow]hostnet.Flow)
	var outer, inner []conntrack.Entry
	for _, f := range flows {
		e := conntrack.Entry{Local: c.current(f.Local), Remote: c.current(f.Remote)}
		if sockets[hostnet.Flow{Local: e.Local, Remote: e.Remote}] = f; slices.Contains(c.Group, e.Remote.Addr()) {
			e.WireLocal, e.WireRemote, e.Inbound = e.Local, e.Remote, e.Local.Port() < e.Remote.Port()
			inner = append(inner, e)
			all = append(all, image.Tracked{Local: f.Local, Remote: f.Remote, WireLocal: f.Local, WireRemote: f.Remote, Inbound: e.Inbound})
		} else {
			outer = append(outer, e)
		}
	}
	found, err1 := conntrack.Lookup(outer)
	own, err2 := hostnet.LocalAddresses()
	found = slices.DeleteFunc(found, func(e conntrack.Entry) bool {
		peer := e.WireRemote.Addr()
		return e.Local == e.WireLocal || own.Has(peer) || c.onBridge(peer) || drop && !among(c.Service, e.WireLocal.Addr())
	})
	s.Entries = slices.Concat(found, inner)
	for _, e := range found {
		e.Local = sockets[hostnet.Flow{Local: e.Local, Remote: e.Remote}].Local
		all = append(all, image.Tracked(e))
	}
	return all, errors.Join(err1, err2)
}

// crossing returns the flows of the TCP connections that leave the host, as the network sees them.
func (s *State) crossing() (flows []hostnet.Flow) {
	for _, e := range s.Entries {
		if e.Translated() && !e.UDP {
			flows = append(flows, wireOf(e))
		}
	}
	return flows
}

// ServiceAddresses returns the host's service addresses that migrate with a container: those that its connections
// use, and those that were asked for. n may be nil.
func ServiceAddresses(n *image.WorkloadNetwork, service []netip.Prefix, asked []netip.Addr) (along []netip.Prefix, missing []netip.Addr) {
	for _, p := range service {
		used := n != nil && slices.ContainsFunc(n.NAT, func(e image.Tracked) bool { return e.WireLocal.Addr() == p.Addr() })
		if used || slices.Contains(asked, p.Addr()) {
			along = append(along, p)
		}
	}
	return along, slices.DeleteFunc(slices.Clone(asked), func(a netip.Addr) bool { return among(service, a) })
}

// Warnings tells of the connections of an inventory that their address owner has to forward.
func Warnings(m *image.Image) []migrate.Finding {
	flows := hostnet.Forwarded(m.HostView())
	if len(flows) == 0 {
		return nil
	}
	return []migrate.Finding{migrate.Findingf(migrate.CodeForwarded, "to free that host, use a service address (migratectl address) or --drop-connections",
		"%d TCP connections are at %v, which does not migrate: the host that owns this address forwards their packets, and must stay up until they close", len(flows), flows[0].Local.Addr())}
}

// PlanForward chooses the path to a destination with the addresses there.
// Replies to the destination's first segments can reach this host before it forwards them, so it loosens their entries.
func (s *State) PlanForward(migration string, along []netip.Prefix, there []netip.Addr) error {
	var staying []conntrack.Entry
	var flows []hostnet.Flow
	for _, e := range s.Entries {
		if e.Translated() && !e.UDP && !among(along, e.WireLocal.Addr()) {
			staying, flows = append(staying, e), append(flows, wireOf(e))
		}
	}
	if len(flows) == 0 {
		return nil
	}
	if err := conntrack.Loosen(staying); err != nil {
		return err
	}
	to, err := hostnet.Path(flows, there)
	if err == nil && to.Device == tunnel.Device {
		err = hostnet.ExpectReplies(flows)
	}
	if err != nil {
		return fmt.Errorf("cannot forward connections to the destination (--drop-connections gives them up instead): %w", err)
	}
	s.Forward = &forward.Forward{Name: migration, Flows: flows, To: to}
	return nil
}

// StartForwarding carries out that plan, after saving the State. It may be repeated.
func (s *State) StartForwarding(save func() error) error {
	if s.Forward == nil {
		return nil
	}
	s.Forwarding = true
	if err := errors.Join(save(), hostnet.Dismiss(s.Forward.Flows)); err != nil {
		return err
	}
	return hostnet.Forward(*s.Forward)
}

// StopForwarding undoes StartForwarding, if a decision is reversed.
func (s *State) StopForwarding() error {
	if !s.Forwarding {
		return nil
	}
	_, err := hostnet.Accept(s.Forward.Name, s.Forward.Flows)
	return errors.Join(forward.Remove(s.Forward.Name), err)
}

// Forget deletes the entries of connections that are not on this host. It keeps those that reserve
// a port of this host for source NAT.
func (s *State) Forget() {
	if len(s.Entries) == 0 || s.Pending {
		return
	}
	own, err := hostnet.LocalAddresses()
	if err != nil {
		return // they expire
	}
	_ = conntrack.Delete(slices.DeleteFunc(slices.Clone(s.Entries), func(e conntrack.Entry) bool { // otherwise they expire
		return !e.Inbound && own[e.WireLocal.Addr()]
	}))
}

// Expect notes the entries of a container, with its addresses on this host. It returns this host's addresses, best first.
func (s *State) Expect(entries []image.Tracked, here image.Readdressing, best netip.Addr) ([]netip.Addr, error) {
	s.Entries, s.Pending = nil, true
	for _, e := range entries {
		if !e.Translated() {
			here.Set(&e.Remote, &e.WireLocal, &e.WireRemote)
		}
		here.Set(&e.Local)
		s.Entries = append(s.Entries, conntrack.Entry(e))
	}
	return hostnet.Reachable(best)
}

// Arrive creates the entries, once the service addresses have arrived. It may be repeated.
func (s *State) Arrive(migration string) error {
	if len(s.Entries) == 0 {
		return nil
	}
	s.Pending = false
	// A bridge need not track connections, and picks up those that it does. An entry from an earlier visit would reject their segments.
	inner := slices.DeleteFunc(slices.Clone(s.Entries), func(e conntrack.Entry) bool { return e.Translated() })
	outer := slices.DeleteFunc(slices.Clone(s.Entries), func(e conntrack.Entry) bool { return !e.Translated() })
	tracked := errors.Join(conntrack.Delete(inner), conntrack.Replace(outer))
	flows := s.crossing()
	if len(flows) == 0 {
		return tracked
	}
	_, err := hostnet.Accept(migration, flows)
	return errors.Join(tracked, err, hostnet.Redirect(flows, nil))
}
