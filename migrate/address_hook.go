package migrate

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// The points of an address hook. Such a hook points the network at the host that owns a routed service address: a /32 or /128
// address, which is reached through a route or a cloud provider's API instead of ARP or NDP.
const (
	AddressCheck   Point = "address-check"   // preflight: could the address be assigned to the host?
	AddressAssign  Point = "address-assign"  // deliver the address's traffic to the host
	AddressRelease Point = "address-release" // the address was removed
)

// ForAddress reports whether p is a point of an address hook.
func (p Point) ForAddress() bool {
	return p == AddressCheck || p == AddressAssign || p == AddressRelease
}

// ForAddresses reports whether h is an address hook, which receives an [AddressCall] instead of a [HookCall].
func (h Hook) ForAddresses() bool { return slices.ContainsFunc(h.Points, Point.ForAddress) }

// Covers reports whether h is an address hook that is responsible for a routed address.
func (h Hook) Covers(a netip.Addr) bool {
	return h.ForAddresses() && (len(h.Networks) == 0 || slices.ContainsFunc(h.Networks, func(p netip.Prefix) bool { return p.Contains(a) }))
}

const maxHookNetworks = 100

func (h Hook) validateAddressHook() error {
	switch {
	case !h.ForAddresses() && len(h.Networks) > 0:
		return fmt.Errorf("networks are only valid for an address hook (point %s)", AddressAssign)
	case !h.ForAddresses():
		return nil
	case !slices.Contains(h.Points, AddressAssign) || slices.ContainsFunc(h.Points, func(p Point) bool { return !p.ForAddress() }):
		return fmt.Errorf("an address hook needs the point %s, and may only add %s and %s", AddressAssign, AddressCheck, AddressRelease)
	case h.Match.Command != "" || len(h.Match.Users)+len(h.Match.Labels)+len(h.Match.Workloads) > 0:
		return errors.New("an address hook selects addresses by network, not by command, user or label")
	case h.Host == AtSource:
		return fmt.Errorf("an address hook cannot run on %s, which may be down: use %s or a host name", AtSource, AtDestination)
	case h.OnFailure == FailureContinues:
		return errors.New("a migration cannot continue after an address hook fails: the service would be unreachable")
	case len(h.Networks) > maxHookNetworks || slices.ContainsFunc(h.Networks, func(p netip.Prefix) bool { return !p.IsValid() }):
		return fmt.Errorf("an address hook takes at most %d networks, such as 10.99.0.0/24", maxHookNetworks)
	}
	return nil
}

// An AddressCall is the JSON that an address hook receives. It states the desired result, so a hook must be idempotent.
type AddressCall struct {
	ID    string    `json:"id" doc:"Unique for each call"`
	Hook  string    `json:"hook"`
	Point Point     `json:"point"`
	At    time.Time `json:"at"`

	Address     netip.Addr `json:"address"`
	Host        string     `json:"host" doc:"Host that must receive the traffic; for address-release, the last owner"`
	HostAddress string     `json:"host_address" doc:"Address that the host's agent advertises"`
	Migration   string     `json:"migration,omitempty" doc:"Migration that is waiting for the call, if any"`
}
