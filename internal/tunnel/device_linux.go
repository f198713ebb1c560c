package tunnel

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dump"
)

const (
	// Device is the name of the tunnel device.
	Device = "pagurus0"
	// Overhead is the size of the outer IPv4, UDP, VXLAN and Ethernet headers.
	Overhead = 50

	vni = 0x7067
	// deviceMTU admits any packet that a client can send.
	deviceMTU = 65000
)

// mu serializes changes to the device and its peers.
var mu sync.Mutex

// HardwareAddr is the address of a host's tunnel device.
func HardwareAddr(host netip.Addr) net.HardwareAddr {
	return append(net.HardwareAddr{0x02, 0x70}, host.AsSlice()...)
}

// device returns nil if there is no tunnel.
func device() (netlink.Link, error) {
	link, err := netlink.LinkByName(Device)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil, nil
	}
	return link, err
}

func openLocked(local netip.AddrPort) (netlink.Link, error) {
	link, err := device()
	if err != nil {
		return nil, err
	}
	if link == nil {
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MTU, attrs.HardwareAddr = Device, deviceMTU, HardwareAddr(local.Addr())
		link = &netlink.Vxlan{LinkAttrs: attrs, VxlanId: vni, SrcAddr: local.Addr().AsSlice(), Port: int(local.Port()), UDPCSum: true}
		if err := netlink.LinkAdd(link); err != nil {
			return nil, err
		}
	}
	if v, ok := link.(*netlink.Vxlan); !ok || v.Port != int(local.Port()) || !v.SrcAddr.Equal(local.Addr().AsSlice()) {
		return nil, fmt.Errorf("it exists, but not for %v; delete it when it carries no connections", local)
	}
	if err := installRules(local.Port()); err != nil { // before the port opens
		return nil, err
	}
	const in6AddrGenModeNone = 1
	_ = netlink.LinkSetIP6AddrGenMode(link, in6AddrGenModeNone) // fails without IPv6
	// Clients are not routed through this device, so it needs loose reverse-path
	// filtering. That only works on a device with an address (__fib_validate_source).
	placeholder := &netlink.Addr{IPNet: netlink.NewIPNet(net.IPv4(127, 112, 103, 1)), Scope: unix.RT_SCOPE_HOST}
	return link, errors.Join(
		netlink.AddrReplace(link, placeholder),
		os.WriteFile("/proc/sys/net/ipv4/conf/"+Device+"/rp_filter", []byte("2"), 0),
		netlink.LinkSetARPOff(link),
		netlink.LinkSetUp(link))
}

func forwardingEntry(link netlink.Link, peer netip.Addr) *netlink.Neigh {
	return &netlink.Neigh{
		LinkIndex: link.Attrs().Index, Family: unix.AF_BRIDGE, Flags: netlink.NTF_SELF, State: netlink.NUD_PERMANENT,
		IP: peer.AsSlice(), HardwareAddr: HardwareAddr(peer),
	}
}

// AddPeer connects the tunnel to a host that uses the same port, and creates the
// device if necessary. It may be repeated. After an error, call RemovePeer.
func AddPeer(local netip.AddrPort, peer netip.Addr) error {
	if !local.Addr().Is4() || !peer.Is4() {
		return errors.New("both agents must advertise an IPv4 address")
	}
	mu.Lock()
	defer mu.Unlock()
	link, err := openLocked(local)
	if err != nil {
		return fmt.Errorf("setting up the VXLAN device %s: %w", Device, err)
	}
	if err := errors.Join(netlink.NeighSet(forwardingEntry(link, peer)), allowPeer(peer)); err != nil {
		return fmt.Errorf("adding %v to the tunnel: %w", peer, err)
	}
	return nil
}

// RemovePeer undoes AddPeer and Select. The last peer takes the device with it.
func RemovePeer(peer netip.Addr) error {
	mu.Lock()
	defer mu.Unlock()
	link, err := device()
	if link == nil || link.Type() != "vxlan" || !peer.Is4() {
		return err
	}
	for _, err := range []error{deselect(link, peer), denyPeer(peer), netlink.NeighDel(forwardingEntry(link, peer))} {
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("removing %v from the tunnel: %w", peer, err)
		}
	}
	if left, err := Peers(); err != nil || len(left) > 0 {
		return err
	}
	if err := netlink.LinkDel(link); err != nil {
		return fmt.Errorf("removing %s: %w", Device, err)
	}
	return removeRules()
}

// Peers lists the hosts that were added.
func Peers() ([]netip.Addr, error) {
	entries, err := neighbors(unix.AF_BRIDGE)
	var all []netip.Addr
	for peer := range entries {
		all = append(all, peer)
	}
	return all, err
}

// neighbors maps the addresses of the device's static entries to their peers.
func neighbors(family int) (map[netip.Addr]netip.Addr, error) {
	link, err := device()
	if link == nil {
		return nil, err
	}
	list, err := dump.Whole(func() ([]netlink.Neigh, error) { return netlink.NeighList(link.Attrs().Index, family) })
	if err != nil {
		return nil, fmt.Errorf("listing the tunnel's peers: %w", err)
	}
	all := make(map[netip.Addr]netip.Addr)
	for _, n := range list {
		if a, ok := netip.AddrFromSlice(n.IP); ok && n.State&netlink.NUD_PERMANENT != 0 && len(n.HardwareAddr) == 6 {
			all[a.Unmap()] = netip.AddrFrom4([4]byte(n.HardwareAddr[2:]))
		}
	}
	return all, nil
}
