package worker

import (
	"bytes"
	"cmp"
	"errors"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/address"
	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// The functions in this file work in the network namespace of the calling thread.

const (
	arpIgnoreFile = "/proc/sys/net/ipv4/conf/all/arp_ignore"
	ignoreAll     = "8" // Documentation/networking/ip-sysctl.rst
	muteName      = "container"
)

// ARPIgnore returns the setting that a worker replaces while the container must not answer ARP.
func ARPIgnore() (string, error) {
	text, err := os.ReadFile(arpIgnoreFile)
	return string(bytes.TrimSpace(text)), err
}

func isDirect(n *image.WorkloadNetwork) bool { return n != nil && (n.Shared || len(n.Direct) > 0) }

// mute stops ARP and NDP if other hosts reach the container directly, until a worker commits or resumes. n may be nil.
func mute(n *image.WorkloadNetwork) error {
	if !isDirect(n) {
		return nil
	}
	err := os.WriteFile(arpIgnoreFile, []byte(ignoreAll), 0)
	if addresses := directIPv6(n); err == nil && len(addresses) > 0 {
		if err = address.Silence(muteName, addresses); errors.Is(err, unix.EEXIST) { // by another container of a pod
			return nil
		}
	}
	return err
}

// unmute takes the earlier value of ARPIgnore, which an undo journal of release 5088287 lacks.
func unmute(n *image.WorkloadNetwork, before string) error {
	err := os.WriteFile(arpIgnoreFile, []byte(cmp.Or(before, "0")), 0)
	if len(directIPv6(n)) > 0 {
		err = errors.Join(err, address.Speak(muteName))
	}
	return err
}

func directIPv6(n *image.WorkloadNetwork) (all []netip.Addr) {
	for _, p := range n.Addresses {
		if p.Addr().Is6() && n.IsDirect(p.Addr()) {
			all = append(all, p.Addr())
		}
	}
	return all
}

// disconnect takes down the devices with the container's addresses, so that the old copy sends nothing more.
func disconnect(n *image.WorkloadNetwork) error {
	const loopbackIndex = 1
	all, err := dump.Addresses(unix.AF_UNSPEC)
	for _, a := range all {
		if ip, _ := netip.AddrFromSlice(a.IP); n.Has(ip.Unmap()) && a.LinkIndex != loopbackIndex {
			err = errors.Join(err, netlink.LinkSetDown(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: a.LinkIndex}}))
		}
	}
	return err
}
