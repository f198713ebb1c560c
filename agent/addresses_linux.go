package agent

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/pagurus-project/pagurus/agent/address"
)

// HostAddresses puts service addresses on the host that the calling process is on.
func HostAddresses() Addresses { return hostAddresses{} }

type hostAddresses struct{}

func (hostAddresses) Check(p netip.Prefix) (unfit string, err error) {
	err = address.Check(p)
	if errors.Is(err, address.ErrNoNetwork) {
		return fmt.Sprintf("%v; to use it across subnets, add it as the routed address %s/%d", err, p.Addr(), p.Addr().BitLen()), nil
	}
	if errors.Is(err, address.ErrPresent) {
		return err.Error(), nil
	}
	return "", err
}

var _ addressProber = hostAddresses{}

func (hostAddresses) probe(p netip.Prefix) (conflict string, err error) {
	if err = address.Probe(p); errors.Is(err, address.ErrInUse) {
		return err.Error() + "; choose a free address, or remove it from that machine", nil
	}
	return "", err
}

func (hostAddresses) Put(p netip.Prefix) (bool, error) { return address.Put(p) }
func (hostAddresses) Remove(a netip.Addr) error        { return address.Remove(a) }
func (hostAddresses) Announce(p netip.Prefix) error    { return address.Announce(p) }
func (hostAddresses) Speak(name string) error          { return address.Speak(name) }

func (hostAddresses) Silence(name string, addresses []netip.Addr) error {
	return address.Silence(name, addresses)
}
