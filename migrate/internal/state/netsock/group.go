package netsock

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// The containers of a pod share a network namespace. Each has an engine of its own, which migrates its end of a connection between them.

// groupSockets lists the TCP sockets of the other containers in the tree's network namespace.
func groupSockets(d *kind.TreeDump) ([]*netlink.Socket, error) {
	if d.Group == nil {
		return nil, nil
	}
	pids, err := d.Group()
	if err != nil {
		return nil, err
	}
	return tcpSocketsOf(pids)
}

func flowOfDiag(s *netlink.Socket) forward.Flow {
	return forward.Flow{Local: endpointOf(s.ID.Source, s.ID.SourcePort), Remote: endpointOf(s.ID.Destination, s.ID.DestinationPort)}
}

func listensAt(sockets []*netlink.Socket, end netip.AddrPort) bool {
	return slices.ContainsFunc(sockets, func(s *netlink.Socket) bool { return s.State == unix.BPF_TCP_LISTEN && hears(flowOfDiag(s).Local, end) })
}

// WithGroup adds the loopback connections that other containers of the group have opened.
func (d Doors) WithGroup(dump *kind.TreeDump) (Doors, error) {
	sockets, err := groupSockets(dump)
	for _, s := range sockets {
		if f := flowOfDiag(s); isLoopback(f) {
			d.called[hostnet.Reversed(f)] = true
		}
	}
	return d, err
}

// OwnPart leaves out the sockets that another container of the group takes care of: those in its accept
// queues and, unless closed is set, those that programs have closed.
func (all Unowned) OwnPart(listeners []netip.AddrPort, closed bool) Unowned {
	return slices.DeleteFunc(all, func(s *netlink.Socket) bool {
		switch s.State {
		case unix.BPF_TCP_SYN_RECV, unix.BPF_TCP_ESTABLISHED, unix.BPF_TCP_CLOSE_WAIT:
			return !slices.ContainsFunc(listeners, func(l netip.AddrPort) bool { return hears(l, flowOfDiag(s).Local) })
		}
		return !closed
	})
}
