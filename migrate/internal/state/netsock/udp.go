package netsock

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// UDP handles a socket of UDP (udp(7)). It is left as it is at the source; what has come and
// was not read is read when nothing comes any more (datagrams.go).
var UDP = kind.File{
	Check: func(c *kind.Check, f *image.File) {
		if _, ok := provided(c.Provided, f); mustComeBy(c, f.UDP.Local.Addr(), boundTo(f.UDP.Options)) && !ok {
			mustBind(c, f.UDP.Local, udp.CanBind(f.UDP, bindsFreely(c.Image, f)))
			mustBeAlone(c, f.UDP.Local, f.UDP.Options, netlink.SocketDiagUDP)
		}
		mustHaveDevices(c, fmt.Sprintf("a UDP socket at %v", f.UDP.Local), devicesOf(f.UDP.Devices, f.UDP.Memberships))
	},
	Open: openSocket,
}

// devicesOf are the network devices that a socket names.
func devicesOf(d inet.Devices, memberships []inet.Membership) []string {
	var all []string
	for _, name := range []string{d.Any, d.Groups, d.Any4, d.Groups4} {
		if name != "" {
			all = append(all, name)
		}
	}
	for _, m := range memberships {
		all = append(all, m.Device)
	}
	return all
}

// mustHaveDevices reports those that the host does not have, and whether it has all.
func mustHaveDevices(c *kind.Check, what string, names []string) (all bool) {
	all = true
	for _, name := range names {
		if c.Image.TunDevice(name) != nil { // it will be there, but nothing can be tried on it now
			all = false
		} else if _, err := net.InterfaceByName(name); err != nil {
			all = false
			c.Block(migrate.CodeDescriptor, "choose a host that has this interface", "%s uses network interface %s, which the destination does not have", what, name)
		}
	}
	return all
}

// dumpUDP reads one, by fd, a descriptor of ours, but for its queue.
func dumpUDP(d *kind.ProcessDump, f *image.File, fd int, refuse func(what, hint string)) error {
	if elsewhere, err := isElsewhere(d.TreeDump, fd, "a UDP socket", refuse); elsewhere || err != nil {
		return err
	}
	s, err := udp.Look(fd)
	if err == nil {
		err = d.Readers.Hidden.CompleteDatagram(fd, s.IPv6, &s.Shutdown, &s.Devices)
	}
	switch {
	case errors.Is(err, udp.ErrUnsupported):
		refuse(err.Error(), "make the program close it before the migration")
		return nil
	case err != nil:
		return fmt.Errorf("reading a UDP socket: %w", err)
	}
	f.Kind, f.UDP = image.FileUDP, s
	if d.Inspect {
		return nil
	}
	if n, err := inet.Unsent(fd); err != nil || n == 0 {
		return err
	}
	unfinished, held, unread := d.Readers.Unfinished.Read(fd)
	s.Unfinished = unfinished
	if err := sent(fd, held, fmt.Sprintf("a UDP socket at %v", s.Local)); err != nil {
		return errors.Join(err, unread)
	}
	return nil
}

// letChoose has the next host choose the address of a connected socket, if this one has, and it does not go along.
func letChoose(d *kind.TreeDump, o *kind.OpenFile, s *udp.Socket) {
	at := s.Local.Addr()
	if !inet.HistoryOf(s.Options).Has(inet.AddressChosen) || isAlong(d, at) || d.Image.TunDeviceAt(at) != nil {
		return
	}
	if !at.Unmap().IsLoopback() && !d.Checkpoint {
		d.BlockUnless(d.Consent, migrate.CodeAddressMissing, "make the program bind it to a service address (migratectl address add)",
			"%v is a UDP socket connected to %v from %v: it would send from the destination's address and miss datagrams sent to the old one", o, s.Remote, at)
	}
	if at = netip.IPv4Unspecified(); s.IPv6 {
		at = netip.IPv6Unspecified()
	}
	s.Local = netip.AddrPortFrom(at, s.Local.Port())
}

// warnSharedPorts tells of sockets among which the kernel chooses anew: nothing can be put into the queue of a certain one.
func warnSharedPorts(d *kind.TreeDump, m *image.Image) {
	hear := make(map[netip.AddrPort]int)
	for i := range m.Files {
		if s := m.Files[i].UDP; s != nil && s.Local.IsValid() && !s.Remote.IsValid() {
			if hear[s.Local]++; hear[s.Local] == 2 {
				d.Warn(migrate.CodeRecreated, "no action needed", "several UDP sockets share %v; queued and future datagrams may be distributed differently among them", s.Local)
			}
		}
	}
}

// sent makes sure that all of what a socket has sent is on its way, but for some memory of what it
// is known to hold back.
func sent(fd, held int, what string) error {
	const tries = 10
	for range tries {
		n, err := inet.Unsent(fd)
		if err != nil || n <= held {
			return err
		}
		<-time.After(500 * time.Microsecond) // the network takes what was sent
	}
	return fmt.Errorf("%w: %s has unsent data, either corked (UDP_CORK, MSG_MORE) or waiting for the interface or neighbour resolution", kind.ErrTryAgain, what)
}
