package hostnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// forwardMu serializes read-modify-write updates of this host's forwarding rules.
var forwardMu sync.Mutex

// Forward installs f on all of the host's devices and on the extra ones.
func Forward(f forward.Forward, extra ...string) error {
	const maxTries = 20
	devices, err := Devices()
	if err != nil {
		return err
	}
	f.Devices = append(devices, extra...)
	for try := 1; ; try++ {
		if err := forward.Set(f); !errors.Is(err, unix.ENODEV) || try == maxTries {
			return err
		}
		if f.Devices, err = firewall.Existing(f.Devices); err != nil {
			return err
		}
	}
}

// Forwarding returns the flows that this host forwards.
func Forwarding() (map[Flow]bool, error) {
	all, err := forward.List()
	var flows []Flow
	for _, f := range all {
		flows = append(flows, f.Flows...)
	}
	return SetOf(flows), err
}

// Redirect sends those of the flows that this host forwards to the host with these
// addresses instead. With no address, it stops forwarding them.
func Redirect(flows []Flow, to []netip.Addr) error {
	forwardMu.Lock()
	defer forwardMu.Unlock()
	moved := SetOf(flows)
	all, err := forward.List()
	for _, f := range all {
		these := slices.DeleteFunc(slices.Clone(f.Flows), func(f Flow) bool { return !moved[f] })
		switch {
		case len(these) == 0:
		case len(to) == 0 && len(these) == len(f.Flows):
			err = errors.Join(err, forward.Remove(f.Name))
		case len(to) == 0:
			err = errors.Join(err, forward.Drop(f.Name, these))
		default:
			err = errors.Join(err, redirect(all, f, these, to))
		}
	}
	return err
}

// redirect moves some flows of f to another host without a gap.
func redirect(all []forward.Forward, f forward.Forward, these []Flow, to []netip.Addr) (err error) {
	next := forward.Forward{Name: f.Name, Flows: these}
	if next.To, err = Path(these, to); err != nil {
		return err
	}
	if len(these) == len(f.Flows) {
		return Forward(next)
	}
	taken := func(f forward.Forward) bool { return f.Name == next.Name }
	for n := 1; slices.ContainsFunc(all, taken); n++ {
		next.Name = fmt.Sprint(MigrationOf(f), separator, n)
	}
	if err := Forward(next); err != nil {
		return err
	}
	return forward.Drop(f.Name, these)
}

// separator comes between a migration's ID and the number of a group of its connections.
const separator = "."

// MigrationOf returns the ID of the migration that took the forwarded connections away.
func MigrationOf(f forward.Forward) string {
	migration, _, _ := strings.Cut(f.Name, separator)
	return migration
}
