package podnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/internal/podop"
)

const (
	// device is the tunnel in both sandboxes. Its MTU admits any packet; the node fragments the outer one.
	device    = "pagurus-pod"
	deviceMTU = 65000
	tableName = "pagurus-pod"
	// priority comes before that of a packet hold.
	priority = -510
)

// An end is one side of a tunnel. Its MAC address is a secret, without which a frame is dropped.
type end struct {
	address netip.Addr
	mac     net.HardwareAddr
	host    netip.Addr
}

func endsOf(t podop.Tunnel) (own, other end) {
	mac := func(key []byte) net.HardwareAddr { return append(net.HardwareAddr{0x02}, key...) }
	source := end{netip.AddrFrom4([4]byte{169, 254, 112, 1}), mac(t.Key[4:9]), t.From.Host}
	replacement := end{netip.AddrFrom4([4]byte{169, 254, 112, 2}), mac(t.Key[9:14]), t.To.Host}
	if t.Source {
		return source, replacement
	}
	return replacement, source
}

// Create is called on the node. It creates the tunnel's device in the network namespace of a process. If both pods are on
// this node, twin is a process of the other one, and the call for the source creates both ends.
func Create(t podop.Tunnel, pid, twin int) error {
	own, other := endsOf(t)
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU, attrs.HardwareAddr, attrs.Namespace = device, deviceMTU, own.mac, netlink.NsPid(pid)
	var link netlink.Link
	switch {
	case twin != 0 && !t.Source:
		return nil
	case twin != 0:
		link = &netlink.Veth{LinkAttrs: attrs, PeerName: device, PeerHardwareAddr: other.mac, PeerNamespace: netlink.NsPid(twin)}
	case !own.host.Is4() || !other.host.Is4():
		return errors.New("both agents must advertise an IPv4 address")
	default:
		vni := int(binary.BigEndian.Uint32(t.Key[:]) >> 8)
		link = &netlink.Vxlan{LinkAttrs: attrs, VxlanId: vni, SrcAddr: own.host.AsSlice(), Group: other.host.AsSlice(), Port: podop.TunnelPort, UDPCSum: true}
	}
	if err := netlink.LinkAdd(link); err != nil {
		return fmt.Errorf("creating the pod's tunnel: %w", err)
	}
	return nil
}

// Configure is called in a sandbox after Create. The replacement's call also tests the tunnel.
func Configure(t podop.Tunnel) error {
	own, other := endsOf(t)
	link, err := netlink.LinkByName(device)
	if err != nil {
		return fmt.Errorf("looking up the pod's tunnel: %w", err)
	}
	const in6AddrGenModeNone = 1
	_ = netlink.LinkSetIP6AddrGenMode(link, in6AddrGenModeNone) // fails without IPv6
	index := link.Attrs().Index
	err = errors.Join(
		netlink.LinkSetMTU(link, deviceMTU),
		netlink.AddrReplace(link, &netlink.Addr{IPNet: &net.IPNet{IP: own.address.AsSlice(), Mask: net.CIDRMask(30, 32)}, Scope: unix.RT_SCOPE_LINK}),
		os.WriteFile("/proc/sys/net/ipv4/conf/"+device+"/rp_filter", []byte("2"), 0),
		netlink.LinkSetUp(link),
		netlink.NeighSet(&netlink.Neigh{LinkIndex: index, State: netlink.NUD_PERMANENT, IP: other.address.AsSlice(), HardwareAddr: other.mac}))
	switch {
	case err != nil:
		return fmt.Errorf("configuring the pod's tunnel: %w", err)
	case t.Source:
		return configureSource(t, index, other.address)
	}
	if err := configureReplacement(index, other.address); err != nil {
		return err
	}
	if err := ping(other.address); err != nil {
		return fmt.Errorf("the tunnel between %v and %v does not work (%w); allow UDP port %d, including fragments, in both directions", other.host, own.host, err, podop.TunnelPort)
	}
	return nil
}

// ping sends a packet that must be fragmented on any network, and waits for its echo.
func ping(peer netip.Addr) error {
	const tries, interval, size = 25, 200 * time.Millisecond, 9000
	conn, err := net.DialIP("ip4:1", nil, &net.IPAddr{IP: peer.AsSlice()})
	if err != nil {
		return err
	}
	defer conn.Close()
	request, err := (&icmp.Message{Type: ipv4.ICMPTypeEcho, Body: &icmp.Echo{Data: make([]byte, size)}}).Marshal(nil)
	if err != nil {
		return err
	}
	reply := make([]byte, 2*size)
	for range tries {
		if _, err := conn.Write(request); err != nil {
			return err
		}
		if err := conn.SetReadDeadline(time.Now().Add(interval)); err != nil {
			return err
		}
		if n, _, err := conn.ReadFrom(reply); err == nil && n == len(request) {
			return nil
		}
	}
	return errors.New("no reply")
}

// Linked reports whether the sandbox has a tunnel.
func Linked() (bool, error) {
	_, err := netlink.LinkByName(device)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return false, nil
	}
	return err == nil, err
}

// Remove undoes Create and Configure in either sandbox. It also removes the packet holds of a worker that was killed.
func Remove() error {
	ours, _, err := tables()
	if err != nil {
		return err
	}
	var batches []*firewall.Batch
	for _, table := range ours {
		b := &firewall.Batch{Table: table, Create: true} // a worker may just be removing it
		b.DeleteTable()
		batches = append(batches, b)
	}
	if err := firewall.CommitUnprotected(batches...); err != nil {
		return fmt.Errorf("removing the rules of the pod's tunnel: %w", err)
	}
	if err := netlink.RuleDel(tunnelRule()); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("removing the routing rule of the pod's tunnel: %w", err)
	}
	if linked, err := Linked(); !linked {
		return err
	}
	return netlink.LinkDel(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: device}})
}
