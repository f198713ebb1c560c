package netsock

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A connection at an address that does not go along, as it is a host's own, is a guest on all
// other hosts: its home passes on what comes for it (package forward).

// stays reports a socket with a connection at such an address. At a loopback address both ends
// go along: they are at home everywhere.
func stays(m *image.Image, f *image.File) bool {
	return f.TCP != nil && f.TCP.State.Connected() && !comesAlong(m, f)
}

// StayingFlows are the socket and wire flows of an image whose addresses do not migrate.
func StayingFlows(m *image.Image) []forward.Flow {
	return hostnet.NewView(m.Addresses, m.Tracked).Staying(hostnet.Connected(m))
}

// LookStaying reports whether processes that run have such connections, but for those that are on their way in
// unix sockets, and where they take new ones that can go to the next host.
func LookStaying(pids []int, along []netip.Prefix, next netip.Addr) (connects bool, d Doors, err error) {
	flows, d, err := ListStaying(pids, along, next)
	return len(flows) > 0, d, err
}

// ListStaying is LookStaying with the socket flows of those connections.
func ListStaying(pids []int, along []netip.Prefix, next netip.Addr) (flows []forward.Flow, d Doors, err error) {
	sockets, err := tcpSocketsOf(pids)
	if err != nil {
		return nil, d, err
	}
	var listeners []netip.AddrPort
	for _, s := range sockets {
		local := endpointOf(s.ID.Source, s.ID.SourcePort)
		switch {
		case IsAmong(along, local.Addr()) || s.State == unix.BPF_TCP_CLOSE:
		case s.State == unix.BPF_TCP_LISTEN:
			listeners = append(listeners, local)
		default:
			flows = append(flows, forward.Flow{Local: local, Remote: endpointOf(s.ID.Destination, s.ID.DestinationPort)})
		}
	}
	d, err = doorsOf(listeners, next)
	return flows, d, err
}

// tcpSocketsOf lists the TCP sockets of running processes.
func tcpSocketsOf(pids []int) (all []*netlink.Socket, err error) {
	own, err := socketsOf(pids)
	if err != nil || len(own) == 0 {
		return nil, err
	}
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := netlink.SocketDiagTCP(family)
		if err != nil {
			return nil, fmt.Errorf("listing TCP sockets: %w", err)
		}
		all = append(all, slices.DeleteFunc(sockets, func(s *netlink.Socket) bool { return !own[s.INode] })...)
	}
	return all, nil
}

// NoteTracking reads the conntrack entries of running processes, so that the freeze
// only has to read those of new connections.
func NoteTracking(d *kind.TreeDump, pids []int) error {
	if d.Checkpoint || !conntrack.Active() {
		return nil
	}
	sockets, err := tcpSocketsOf(pids)
	var flows []forward.Flow
	for _, s := range sockets {
		if s.ID.DestinationPort != 0 {
			flows = append(flows, forward.Flow{Local: endpointOf(s.ID.Source, s.ID.SourcePort), Remote: endpointOf(s.ID.Destination, s.ID.DestinationPort)})
		}
	}
	return errors.Join(err, d.Tracker.Prime(flows))
}

// CheckStaying reads the connections' conntrack entries, and blocks those that
// neither migrate with their address nor can be forwarded.
func CheckStaying(d *kind.TreeDump) error {
	if d.Checkpoint {
		return cutConnections(d)
	}
	if err := d.Tracker.Dump(d.Image, d.Addresses, nil); err != nil {
		return err
	}
	view := hostnet.NewView(d.Addresses, d.Image.Tracked)
	staying := kind.HeldFiles(d.Image, func(f *image.File) bool {
		return isConnection(f) && f.TCP.State.Connected() && (view.Stays(view.Wire(hostnet.FlowOf(f.TCP))) || isLoopback(hostnet.FlowOf(f.TCP)))
	})
	if len(staying) == 0 { // what follows costs time
		return nil
	}
	flows := make(map[forward.Flow]bool)
	eachConnection(d.Image, func(h kind.HeldFile) { flows[hostnet.FlowOf(h.TCP)] = true })
	staying = slices.DeleteFunc(staying, func(h kind.HeldFile) bool { return flows[hostnet.Reversed(hostnet.FlowOf(h.TCP))] })
	if d.DropConnections && d.Group == nil {
		dropConnections(d, staying)
		return nil
	}
	own, err1 := hostnet.LocalAddresses()
	accepted, err2 := hostnet.Accepted()
	group, err3 := groupSockets(d)
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	var local []kind.HeldFile
	for _, h := range staying {
		if isLoopback(hostnet.FlowOf(h.TCP)) {
			if outside, err := checkUnpaired(d, h, group); err != nil {
				return err
			} else if outside {
				local = append(local, h)
			}
		} else if d.DropConnections {
			local = append(local, h)
		} else if device := d.Image.TunDeviceAt(h.TCP.Local.Addr()); device != nil {
			d.Block(migrate.CodeDescriptor, hintDropConnection, "%v is a TCP connection between %v and %v, through the process's own interface %s", h.Place, h.TCP.Local, h.TCP.Remote, device.Name)
		} else if why := whyNotForwarded(view.Wire(hostnet.FlowOf(h.TCP)), own, accepted); why == staysHere {
			local = append(local, h)
		} else if why != "" {
			d.Block(migrate.CodeDescriptor, hintDropConnection, "%v is a TCP connection between %v and %v, %s", h.Place, h.TCP.Local, h.TCP.Remote, why)
		}
	}
	if d.DropConnections {
		dropConnections(d, local)
		return nil
	}
	return settleLocalPeers(d, local)
}

const hintDropConnection = "make the program close it before the migration, or reset it with --drop-connections"

// whyNotForwarded returns "" for a wire flow that can be forwarded.
func whyNotForwarded(f forward.Flow, own hostnet.Addresses, accepted map[forward.Flow]bool) string {
	switch hostAddress, local := own[f.Local.Addr()]; {
	case f.Local.Addr().IsLinkLocalUnicast():
		return "at a link-local address"
	case local && own.Has(f.Remote.Addr()):
		return staysHere
	case local && !hostAddress:
		return "at a service address that does not migrate"
	case !local && !accepted[f]:
		return "which is at another host's address"
	}
	return ""
}

// warnStaying tells of those that are passed on.
func warnStaying(d *kind.TreeDump, m *image.Image) {
	byHome := make(map[netip.Addr]int)
	for _, f := range hostnet.Forwarded(m) {
		byHome[f.Local.Addr()]++
	}
	for home, n := range byHome {
		d.Warn(migrate.CodeForwarded, "to free that host, use a service address (migratectl address) or --drop-connections",
			"%d TCP connections are at %v, which does not migrate: the host that owns this address forwards their packets, and must stay up until they close", n, home)
	}
}

// A Lodging is what there is to do for connections at addresses that do not go along.
type Lodging struct {
	Name  string // of the guests among them (package forward)
	Flows []forward.Flow
}

// Enter has what comes for guests delivered to their sockets, and what comes for none of them
// passed on from here any more. Those that are guests are returned.
func (l *Lodging) Enter() (guests map[forward.Flow]bool, err error) {
	if len(l.Flows) == 0 {
		return nil, nil
	}
	guests, err = hostnet.Accept(l.Name, l.Flows)
	return guests, errors.Join(err, hostnet.Redirect(l.Flows, nil))
}

// hideTransparency takes the option that guests need, and do not know of, out of what was read. It is there still
// if they have a mark of their own (inet.MakeGuest).
// hidden holds the results by the first option of each list, so that sockets go on sharing them.
func hideTransparency(s *tcprepair.Socket, hidden *sync.Map) {
	if len(s.Options) == 0 {
		return
	}
	type list struct {
		first *inet.Option
		count int
	}
	key := list{&s.Options[0], len(s.Options)}
	known, ok := hidden.Load(key)
	if !ok {
		options := slices.Clone(s.Options)
		for i := range options {
			if o := &options[i]; o.Level == unix.SOL_IP && o.Name == unix.IP_TRANSPARENT {
				o.Value = make([]byte, len(o.Value))
			}
		}
		known, _ = hidden.LoadOrStore(key, options)
	}
	s.Options, _ = known.([]inet.Option)
}
