package tuntap

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// linkFlags are the flags that a user can set on a link.
const linkFlags = unix.IFF_UP | unix.IFF_NOARP | unix.IFF_PROMISC | unix.IFF_ALLMULTI | unix.IFF_MULTICAST

// Read describes the device of an attached descriptor, by the results of [ReadQueue], and counts its queues. What cannot be
// recreated is [errors.ErrUnsupported].
func Read(fd int, name string, flags uint16) (d image.TunDevice, queues int, err error) {
	link, err := lookUp(name)
	if err != nil {
		return d, 0, err
	}
	d = image.TunDevice{
		Name: name, Index: link.Index, Flags: flags | uint16(link.Flags&netlink.TUNTAP_NO_PI), Persistent: !link.NonPersist,
		LinkFlags: link.RawFlags & linkFlags, NoCarrier: link.RawFlags&(unix.IFF_UP|unix.IFF_LOWER_UP) == unix.IFF_UP,
		MTU: link.MTU, QueueLength: link.TxQLen, MAC: link.HardwareAddr, Alias: link.Alias,
	}
	if link.MasterIndex != 0 {
		master, err := netlink.LinkByIndex(link.MasterIndex)
		if err != nil {
			return d, 0, fmt.Errorf("looking up the master of %s: %w", name, err)
		}
		d.Master = master.Attrs().Name
	}
	if err := errors.Join(readAttributes(&d), readSettings(fd, &d)); err != nil {
		return d, 0, err
	}
	if d.Addresses, err = readAddresses(link); err == nil {
		d.Routes, err = readRoutes(link)
	}
	return d, max(link.Queues+link.DisabledQueues, 1), err
}

func lookUp(name string) (*netlink.Tuntap, error) {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return nil, fmt.Errorf("looking up interface %s: %w", name, err)
	}
	tun, ok := link.(*netlink.Tuntap)
	if !ok {
		return nil, fmt.Errorf("interface %s is of type %s", name, link.Type())
	}
	return tun, nil
}

// readAttributes reads from sysfs what package netlink does not distinguish, such as no owner and root.
func readAttributes(d *image.TunDevice) error {
	var linkType int64
	for name, value := range map[string]*int64{"owner": &d.Owner, "group": &d.Group, "type": &linkType} {
		text, err := os.ReadFile("/sys/class/net/" + d.Name + "/" + name)
		if err == nil {
			*value, err = strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		}
		if err != nil {
			return fmt.Errorf("reading the %s of %s: %w", name, d.Name, err)
		}
	}
	d.LinkType = uint16(linkType)
	return nil
}

// Find reports whether this host has a persistent device that can take the place of d, which must be persistent too. Any
// other interface of that name is an error.
func Find(d *image.TunDevice) (bool, error) {
	found, err := netlink.LinkByName(d.Name)
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("looking up interface %s: %w", d.Name, err)
	}
	const shape = unix.IFF_TUN | unix.IFF_TAP | unix.IFF_MULTI_QUEUE
	switch link, ok := found.(*netlink.Tuntap); {
	case !ok || !d.Persistent || link.NonPersist || (uint16(link.Mode)|uint16(link.Flags))&shape != d.Flags&shape:
		return false, fmt.Errorf("another interface is called %s", d.Name)
	case link.Queues+link.DisabledQueues > 0 || link.RawFlags&unix.IFF_LOWER_UP != 0:
		return false, fmt.Errorf("another process is attached to %s", d.Name)
	}
	return true, nil
}

// Create attaches a descriptor to a new device with d's link settings and addresses. The device is not persistent, and has no routes
// other than those of its addresses.
func Create(fd int, d *image.TunDevice) error {
	if _, err := netlink.LinkByIndex(d.Index); err != nil { // programs remember it
		_ = unix.IoctlSetPointerInt(fd, unix.TUNSETIFINDEX, d.Index) // or the kernel chooses
	}
	if err := setInterface(fd, d, unix.IFF_TUN_EXCL); err != nil {
		return err
	}
	for request, value := range map[uint]int64{unix.TUNSETOWNER: d.Owner, unix.TUNSETGROUP: d.Group, unix.TUNSETLINK: int64(d.LinkType)} {
		if value < 0 {
			continue
		}
		if err := unix.IoctlSetInt(fd, request, int(value)); err != nil {
			return fmt.Errorf("setting the owner or link type of %s: %w", d.Name, err)
		}
	}
	link, err := lookUp(d.Name)
	if err != nil {
		return err
	}
	if err := setLink(link, d); err != nil {
		return fmt.Errorf("configuring %s: %w", d.Name, err)
	}
	return addAddresses(link, d.Addresses)
}

// addressGenerationNone is IN6_ADDR_GEN_MODE_NONE (include/uapi/linux/if_link.h).
const addressGenerationNone = 1

func setLink(link netlink.Link, d *image.TunDevice) error {
	errs := []error{netlink.LinkSetMTU(link, d.MTU), netlink.LinkSetTxQLen(link, d.QueueLength)}
	if len(d.MAC) > 0 {
		errs = append(errs, netlink.LinkSetHardwareAddr(link, net.HardwareAddr(d.MAC)))
	}
	if d.Alias != "" {
		errs = append(errs, netlink.LinkSetAlias(link, d.Alias))
	}
	if d.Master != "" {
		master, err := netlink.LinkByName(d.Master)
		if err == nil {
			err = netlink.LinkSetMaster(link, master)
		}
		errs = append(errs, err)
	}
	if d.LinkFlags&unix.IFF_UP != 0 { // its link-local address is among the others
		_ = netlink.LinkSetIP6AddrGenMode(link, addressGenerationNone) // fails without IPv6
	}
	return errors.Join(append(errs, setFlags(d))...)
}

func setFlags(d *image.TunDevice) error {
	socket, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(socket)
	request, err := unix.NewIfreq(d.Name)
	if err != nil {
		return err
	}
	request.SetUint16(uint16(d.LinkFlags & linkFlags))
	return unix.IoctlIfreq(socket, unix.SIOCSIFFLAGS, request)
}
