package resource

import (
	"net/netip"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
)

// An Arrival is what is left to do for the sockets of a restored tree when it is to run
// here: their addresses are the host's by then. It is plain data, to be kept for who takes
// over from an agent that died.
type Arrival = lifecycle.Arrival

// An Entrance takes over, at the destination, what leads out of the tree.
type Entrance = kind.Entrance

// InitName is [ns.InitName].
const InitName = ns.InitName

// Relays are those who carry it (package agent/relay).
type Relays = kind.Relays

// StandInName is [stdio.StandInName].
const StandInName = stdio.StandInName

// Listeners calls [netsock.Listeners].
func Listeners(m *image.Image) []netip.AddrPort { return netsock.Listeners(m) }

// LoadArrival calls [lifecycle.LoadArrival].
func LoadArrival(path string) (a Arrival, err error) { return lifecycle.LoadArrival(path) }

// WildcardAddresses classifies the service addresses at which a wildcard listener of a tree is reachable. An address is served
// if the tree has a socket at it or no other process listens, and ambiguous if another process has a wildcard listener too.
// It is neither if only another process has a socket at it.
func WildcardAddresses(m *image.Image, service []netip.Prefix, pids []int) (served, ambiguous []netip.Prefix, err error) {
	return netsock.WildcardAddresses(m, service, pids)
}
