package network

import (
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// A Connection is a TCP connection. Local is the end that has migrated.
type Connection struct{ Local, Remote netip.AddrPort }

// PassedOn are the connections of one migration whose packets this host forwards.
type PassedOn struct {
	Migration   string
	Connections []Connection
	To          []netip.Addr // the addresses of the host that receives them
}

// Guests manages forwarded connections: those whose local address belongs to another host. Its state is in the kernel, and outlives the agent.
type Guests interface {
	PassedOn() ([]PassedOn, error)
	// Here returns the connections that other hosts forward to this one.
	Here() ([]Connection, error)
	// Addresses returns this host's own addresses, beginning with the best.
	Addresses(best netip.Addr) ([]netip.Addr, error)
	// PassOn redirects forwarded connections to the host with these addresses, or ends their forwarding if there are none. It may be repeated.
	PassOn(connections []Connection, to []netip.Addr) error
}

// HostGuests are the [Guests] of the calling process's network namespace.
type HostGuests struct{}

// PassedOn implements [Guests], as do the other methods.
func (HostGuests) PassedOn() (all []PassedOn, err error) {
	list, err := forward.List()
	for _, f := range list {
		to := slices.DeleteFunc([]netip.Addr{f.To.IPv4, f.To.IPv6}, func(a netip.Addr) bool { return !a.IsValid() })
		all = append(all, PassedOn{hostnet.MigrationOf(f), convert.Each(f.Flows, connectionOf), to})
	}
	return all, err
}

func connectionOf(f forward.Flow) Connection { return Connection(f) }

func (HostGuests) Here() ([]Connection, error) {
	flows, err := hostnet.Sweep() // drops those that have just left
	return convert.Each(flows, connectionOf), err
}

func (HostGuests) Addresses(best netip.Addr) ([]netip.Addr, error) { return hostnet.Reachable(best) }

func (HostGuests) PassOn(connections []Connection, to []netip.Addr) error {
	return hostnet.Redirect(convert.Each(connections, func(c Connection) forward.Flow { return forward.Flow(c) }), to)
}
