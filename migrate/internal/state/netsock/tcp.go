package netsock

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/dump"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// TCP handles a socket of TCP (tcp(7)). One that listens, is bound or new is left as it
// is at the source; those with connections follow later (connections.go).
var TCP = kind.File{
	Check: func(c *kind.Check, f *image.File) {
		if !mustComeBy(c, f.TCP.Local.Addr(), boundTo(f.TCP.Options)) || hasConnection(f.TCP) {
			return // the address and port of a connection may be another socket's, too
		}
		if f.TCP.Connecting.IsValid() {
			checkHandshake(c, f.TCP)
			return
		}
		if _, ok := provided(c.Provided, f); ok {
			return
		}
		mustBind(c, f.TCP.Local, tcprepair.CanBind(f.TCP, bindsFreely(c.Image, f)))
		mustBeAlone(c, f.TCP.Local, f.TCP.Options, netlink.SocketDiagTCP)
	},
	Open: openSocket,
}

// mustBind reports why a socket would not get its local address here, if there is an error.
func mustBind(c *kind.Check, local netip.AddrPort, err error) {
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		c.Block(migrate.CodeAddressTaken, "free the port on the destination (without SO_REUSEADDR, a closed connection holds it for a minute), or choose another host", "a socket is bound to %v, which is in use on the destination", local)
	case errors.Is(err, unix.EADDRNOTAVAIL):
		c.Block(migrate.CodeAddressMissing, "bind the program to the wildcard address or to a service address (migratectl address add), or choose a host that has this address",
			"a socket has the local address %v, which the destination does not have", local)
	case err != nil:
		c.Block(migrate.CodeDescriptor, "choose another host", "cannot create a socket bound to %v on the destination: %v", local, err)
	}
}

// CheckCongestionControl reports algorithms that this host does not have (tcp(7), TCP_CONGESTION).
func CheckCongestionControl(c *kind.Check) {
	tried := make(map[string]bool)
	for i := range c.Image.Files {
		if c.Image.Files[i].TCP == nil {
			continue
		}
		for _, o := range c.Image.Files[i].TCP.Options {
			name := string(o.Value)
			if o.Level != unix.SOL_TCP || o.Name != unix.TCP_CONGESTION || tried[name] {
				continue
			}
			tried[name] = true
			if err := canControl(name); err != nil {
				c.Block(migrate.CodeDescriptor, "load the module on the destination (modprobe tcp_"+name+"), or choose another host", "a TCP socket uses congestion control %s, which the destination does not have: %v", name, err)
			}
		}
	}
}

// canControl tries an algorithm; the kernel loads its module if there is one.
func canControl(name string) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	return errors.Join(unix.SetsockoptString(fd, unix.SOL_TCP, unix.TCP_CONGESTION, name), unix.Close(fd))
}

// boundTo is the device that a socket is bound to (SO_BINDTODEVICE); empty: none.
func boundTo(options []inet.Option) string {
	return string(inet.Value(options, unix.SOL_SOCKET, unix.SO_BINDTODEVICE))
}

// mustComeBy reports a socket that is bound to a device by which packets for its address do not come here, and whether
// there was nothing to report. What was held, or is said in the peer's name, comes by the loopback device, but
// the kernel takes it as from the one that has the address (ip_route_output_key_hash_rcu, ip6_rcv_core).
func mustComeBy(c *kind.Check, local netip.Addr, device string) bool {
	if device == "" {
		return true
	}
	what := fmt.Sprintf("a socket at %v (SO_BINDTODEVICE)", local)
	if !mustHaveDevices(c, what, []string{device}) {
		return false
	}
	if !local.IsValid() || local.IsUnspecified() {
		return true
	}
	by, err := deviceOf(local)
	if err == nil && by.Name != device {
		err = fmt.Errorf("the destination uses %s", by.Name)
	}
	if err != nil {
		c.Block(migrate.CodeDescriptor, "choose another host", "a socket is bound to network interface %s, which is not the destination's interface for %v: %v", device, local, err)
	}
	return err == nil
}

// deviceOf is the one that has an address, or that leads to the host, or the network, that has it.
func deviceOf(a netip.Addr) (*net.Interface, error) {
	own, err := dump.Addresses(netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("listing this host's addresses: %w", err)
	}
	for _, o := range own {
		if endpointOf(o.IP, 0).Addr() == a.Unmap().WithZone("") {
			return net.InterfaceByIndex(o.LinkIndex)
		}
	}
	return deviceToward(a)
}

// deviceToward is the one by which this host reaches another one.
func deviceToward(there netip.Addr) (*net.Interface, error) {
	routes, err := netlink.RouteGet(there.Unmap().AsSlice())
	if err != nil || len(routes) == 0 {
		return nil, fmt.Errorf("looking up the route to %v: %w", there, err)
	}
	return net.InterfaceByIndex(routes[0].LinkIndex)
}

// LocalOf is the local address of a socket of an internet family, if it has one.
func LocalOf(f *image.File) netip.AddrPort {
	switch {
	case f.TCP != nil:
		return f.TCP.Local
	case f.UDP != nil:
		return f.UDP.Local
	case f.Raw != nil:
		return f.Raw.Local
	}
	return netip.AddrPort{}
}

// comesAlong reports a socket that is bound to a service address that goes along:
// the destination has it when the process runs there, and not before.
func comesAlong(m *image.Image, f *image.File) bool {
	return IsAmong(m.Addresses, LocalOf(f).Addr())
}

// An inetKind is what a socket of the internet families is.
type inetKind struct{ typ, protocol int }

func (k inetKind) isTCP() bool {
	// A raw one can be of TCP, too. Go programs listen with MPTCP.
	return k.typ == unix.SOCK_STREAM && (k.protocol == unix.IPPROTO_TCP || k.protocol == unix.IPPROTO_MPTCP)
}

func (k inetKind) isUDP() bool { return k.typ == unix.SOCK_DGRAM && k.protocol == unix.IPPROTO_UDP }

// isRaw reports raw sockets and those of ping.
func (k inetKind) isRaw() bool {
	return k.typ == unix.SOCK_RAW || k.typ == unix.SOCK_DGRAM && (k.protocol == unix.IPPROTO_ICMP || k.protocol == unix.IPPROTO_ICMPV6)
}

// inetKindOf is the zero value for sockets of other families.
func inetKindOf(fd, family int) (k inetKind, err error) {
	if family != unix.AF_INET && family != unix.AF_INET6 {
		return k, nil
	}
	if k.typ, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE); err == nil {
		k.protocol, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	}
	return k, err
}

// dumpTCP reads one, by fd, a descriptor of ours: of those with connections what can be
// read while their packets come in.
func dumpTCP(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, fd int, refuse func(what, hint string)) error {
	if elsewhere, err := isElsewhere(d.TreeDump, fd, "a TCP socket", refuse); elsewhere || err != nil {
		return err
	}
	s, waiting, err := tcprepair.Look(fd)
	switch {
	case errors.Is(err, tcprepair.ErrConnecting):
		return dumpHandshake(d, o, f, fd)
	case errors.Is(err, tcprepair.ErrUnsupported):
		refuse(err.Error(), "make the program close it before the migration")
		return nil
	case err != nil:
		return fmt.Errorf("reading a TCP socket: %w", err)
	case d.Checkpoint: // what it has with others stays here
	case s.Ended && s.Local.Port() == 0:
		refuse("a TCP socket that was shut down without ever being connected", "make the program close it before the migration")
		return nil
	case s.Ended && !isAlong(d.TreeDump, s.Local.Addr()) && !s.Local.Addr().Unmap().IsLoopback():
		d.Warn(migrate.CodeDegraded, "no action needed", "%v is a closed connection at %v; its local address will be %v on the destination", o, s.Local, atLoopback(*s).Local)
	case waiting > 0 && o.In != nil, waiting > s.Backlog+1 && !d.Inspect: // nobody could hand them over, or there would be no room
		return fmt.Errorf("%w: %d connections are in the accept queue of %v (%v)", kind.ErrTryAgain, waiting, s.Local, o)
	case waiting > 0 && d.Inspect && !canWait(d.TreeDump, s.Local.Addr()): // they may have been accepted by the time of the freeze
		d.Warn(migrate.CodeDescriptor, "wait for the program to accept them", "%d connections are in the accept queue of %v, listening on %v", waiting, o, s.Local)
	}
	f.Kind, f.TCP = image.FileTCP, s
	return nil
}

// isElsewhere refuses a socket that is not of this process's network namespace.
func isElsewhere(d *kind.TreeDump, fd int, what string, refuse func(what, hint string)) (bool, error) {
	network, err := networkOf(fd)
	if err != nil {
		return false, err
	}
	ours, err := isOwnNetwork(d, network)
	if err == nil && !ours {
		refuse(what+" in another network namespace", "make the program close it before the migration")
	}
	return !ours, err
}

// isOwnNetwork reports the cookie of this process's network namespace.
func isOwnNetwork(d *kind.TreeDump, network uint64) (bool, error) {
	if sourceNetwork(d).network == 0 {
		own, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return false, err
		}
		defer unix.Close(own)
		if sourceNetwork(d).network, err = networkOf(own); err != nil {
			return false, err
		}
	}
	return network == sourceNetwork(d).network, nil
}

// networkOf identifies the network namespace of a socket.
func networkOf(fd int) (uint64, error) {
	cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
	if err != nil {
		return 0, fmt.Errorf("reading the socket's network namespace: %w", err)
	}
	return cookie, nil
}
