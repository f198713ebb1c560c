package hostnet

import (
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/internal/conntrack"
	"github.com/pagurus-project/pagurus/internal/tunnel"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// Accept has packets delivered locally for those flows that are at other hosts'
// addresses, and returns these flows. It replaces the group of the same name.
func Accept(name string, flows []Flow) (map[Flow]bool, error) {
	if len(flows) == 0 {
		return nil, nil
	}
	addresses, err := LocalAddresses()
	if err != nil {
		return nil, err
	}
	returning, foreign := addresses.Split(flows)
	if len(foreign) > 0 {
		err = forward.Admit(name, foreign)
	}
	return SetOf(foreign), errors.Join(err, tunnel.Expect(External(returning)))
}

// Accepted returns all flows at other hosts' addresses that are delivered here.
func Accepted() (map[Flow]bool, error) {
	groups, err := forward.Guests()
	return SetOf(flatten(groups)), err
}

func flatten(groups map[string][]Flow) []Flow {
	return slices.Concat(slices.Collect(maps.Values(groups))...)
}

// Dismiss undoes Accept for flows that have left. Otherwise a peer on this host would be reset.
func Dismiss(flows []Flow) error {
	groups, err := forward.Guests()
	if err != nil {
		return err
	}
	return dismiss(groups, SetOf(flows))
}

func dismiss(groups map[string][]Flow, gone map[Flow]bool) error {
	var errs []error
	for name, flows := range groups {
		left := slices.DeleteFunc(slices.Clone(flows), func(f Flow) bool { return gone[f] })
		switch len(left) {
		case len(flows):
		case 0:
			errs = append(errs, forward.Dismiss(name))
		default:
			errs = append(errs, forward.Admit(name, left))
		}
	}
	return errors.Join(errs...)
}

var sweepMu sync.Mutex

// PauseSweep keeps Sweep away from flows whose sockets are about to be created.
func PauseSweep() (resume func()) {
	sweepMu.Lock()
	return sweepMu.Unlock
}

// Sweep dismisses the accepted flows that have no socket, and returns the others.
func Sweep() ([]Flow, error) {
	defer PauseSweep()()
	groups, err := forward.Guests()
	if err != nil || len(groups) == 0 {
		return nil, err
	}
	all := flatten(groups)
	gone := SetOf(all)
	behindNAT := func(flows []Flow) ([]Flow, error) { return aliveBehindNAT(flows, SetOf(all)) }
	for _, find := range []func([]Flow) ([]Flow, error){forward.Alive, behindNAT} {
		alive, err := find(slices.Collect(maps.Keys(gone)))
		if err != nil {
			return nil, err
		}
		for _, f := range alive {
			delete(gone, f)
		}
	}
	return slices.DeleteFunc(all, func(f Flow) bool { return gone[f] }), dismiss(groups, gone)
}

// aliveBehindNAT returns the wire flows that are translated to a live socket. A container's socket
// is not visible here, so it counts as alive for as long as its conntrack entry exists.
func aliveBehindNAT(flows []Flow, accepted map[Flow]bool) ([]Flow, error) {
	// Seen from the peer's end, the far side of the translation is our socket.
	var peers []conntrack.Entry
	for _, f := range flows {
		peers = append(peers, untranslated(Reversed(f)))
	}
	entries, err := conntrack.Lookup(peers)
	wire := make(map[Flow]Flow)
	for _, e := range entries {
		if e.Translated() {
			wire[Flow{Local: e.WireRemote, Remote: e.WireLocal}] = Flow{Local: e.Remote, Remote: e.Local}
		}
	}
	if len(wire) == 0 {
		return nil, err
	}
	own, err := LocalAddresses()
	if err != nil {
		return nil, err
	}
	alive, err := forward.Alive(slices.Collect(maps.Keys(wire)))
	for socket := range wire {
		if !own.Has(socket.Local.Addr()) && !accepted[socket] {
			alive = append(alive, socket)
		}
	}
	for i, socket := range alive {
		alive[i] = wire[socket]
	}
	return alive, err
}
