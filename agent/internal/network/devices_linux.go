package network

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/pagurus-project/pagurus/agent/address"
)

// HostDevices are the [Devices] of the calling process's network namespace.
type HostDevices struct{}

// Check implements [Devices], as do the other exported methods.
func (HostDevices) Check(p netip.Prefix) (unfit string, err error) {
	switch err = address.Check(p); {
	case errors.Is(err, address.ErrNoNetwork):
		return fmt.Sprintf("%v; to use it across subnets, add it as the routed address %s/%d", err, p.Addr(), p.Addr().BitLen()), nil
	case errors.Is(err, address.ErrPresent):
		return err.Error(), nil
	}
	return "", err
}

// conflict describes another machine that answers for an address, or returns "".
func (HostDevices) conflict(p netip.Prefix) (conflict string, err error) {
	if err = address.Probe(p); errors.Is(err, address.ErrInUse) {
		return err.Error() + "; choose a free address, or remove it from that machine", nil
	}
	return "", err
}

func (HostDevices) Put(p netip.Prefix) (bool, error)            { return address.Put(p) }
func (HostDevices) Remove(a netip.Addr) error                   { return address.Remove(a) }
func (HostDevices) Announce(p netip.Prefix) error               { return address.Announce(p) }
func (HostDevices) Silence(name string, all []netip.Addr) error { return address.Silence(name, all) }
func (HostDevices) Speak(name string) error                     { return address.Speak(name) }
