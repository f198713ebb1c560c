package resource

import (
	"net/netip"

	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// Devices lists the devices on which packets can arrive.
//
// Deprecated: the agent manages forwarding.
func Devices() ([]string, error) { return hostnet.Devices() }

// ReachFor returns the next hop for flows to the host with these addresses.
//
// Deprecated: the agent manages forwarding.
func ReachFor(flows []forward.Flow, there []netip.Addr) (forward.Neighbor, error) {
	return hostnet.Path(flows, there)
}

// PassOn redirects forwarded flows, or stops forwarding them.
//
// Deprecated: the agent manages forwarding.
func PassOn(flows []forward.Flow, to []netip.Addr) error { return hostnet.Redirect(flows, to) }

// MigrationOf returns the migration that forwarded connections left with.
//
// Deprecated: the agent manages forwarding.
func MigrationOf(f forward.Forward) string { return hostnet.MigrationOf(f) }

// SweepGuests dismisses forwarded connections that have no socket, and returns the others.
//
// Deprecated: the agent manages forwarding.
func SweepGuests() (alive []forward.Flow, err error) { return hostnet.Sweep() }

// DismissGuests stops delivering packets for forwarded connections that have left.
//
// Deprecated: the agent manages forwarding.
func DismissGuests(flows []forward.Flow) error { return hostnet.Dismiss(flows) }

// HostAddresses lists the addresses at which other hosts can reach this one.
//
// Deprecated: the agent manages forwarding.
func HostAddresses(best netip.Addr) ([]netip.Addr, error) { return hostnet.Reachable(best) }

// FromElsewhere returns the flows whose peers are outside the tree.
//
// Deprecated: the agent manages forwarding.
func FromElsewhere(flows []forward.Flow) []forward.Flow { return hostnet.External(flows) }

// WaitingGuests returns the queued connections whose address does not migrate.
//
// Deprecated: the agent manages forwarding.
func WaitingGuests(queues *image.AcceptQueues, along []netip.Prefix) []forward.Flow {
	return hostnet.NewView(along, nil).Forwarded(hostnet.Queued(queues))
}

// AdmitGuests undoes DismissGuests.
//
// Deprecated: the agent manages forwarding.
func AdmitGuests(name string, flows []forward.Flow) error {
	_, err := hostnet.Accept(name, flows)
	return err
}
