package netsock

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// dumpHandshake handles a socket that is connecting. A peer that answers is waited for by retrying the freeze. If it does not
// answer, the destination sends the SYN again.
func dumpHandshake(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, fd int) error {
	s, retransmitted, err := tcprepair.LookConnecting(fd)
	switch {
	case err != nil && !errors.Is(err, tcprepair.ErrUnsupported):
		return fmt.Errorf("reading a TCP socket: %w", err)
	case err == nil && (retransmitted || d.Last && !d.Inspect):
	case d.Inspect:
		d.Warn(migrate.CodeDescriptor, "no action needed", "%v is still connecting; the freeze will be retried", o)
		f.Kind, f.Path = image.FileDevice, os.DevNull // so that reading can go on
		return nil
	default:
		return fmt.Errorf("%w: %v is still connecting", kind.ErrTryAgain, o)
	}
	from := "the same address"
	if a := s.Local.Addr(); !isAlong(d.TreeDump, a) && !a.Unmap().IsLoopback() {
		if from, a = "its own address", netip.IPv4Unspecified(); s.IPv6 {
			a = netip.IPv6Unspecified()
		}
		s.Local = netip.AddrPortFrom(a, s.Local.Port())
	}
	d.Warn(migrate.CodeDegraded, "no action needed", "%v is connecting to %v, which has not answered; the destination will connect again from %s, with a new timeout", o, s.Connecting, from)
	f.Kind, f.TCP = image.FileTCP, s
	return nil
}

// checkHandshake reports a peer to which this host could not send a SYN.
func checkHandshake(c *kind.Check, s *tcprepair.Socket) {
	peer := s.Connecting.Addr().Unmap()
	if _, err := netlink.RouteGet(peer.AsSlice()); errors.Is(err, unix.ENETUNREACH) && !routesFrom(s.Local.Addr().Unmap()) {
		c.Block(migrate.CodeNetworkPath, "add a route on the destination, or choose another host", "the destination has no route to %v, which the process is connecting to", peer)
	}
}

// A Handshake is a restored socket that has yet to send its SYN.
type Handshake struct {
	Connection Connection
	Nonblock   bool
}

// Handshakes lists those of an image.
func Handshakes(m *image.Image) (all []Handshake) {
	for _, h := range kind.HeldFiles(m, func(f *image.File) bool { return f.TCP != nil && f.TCP.Connecting.IsValid() }) {
		all = append(all, Handshake{Connection{Place: h.Place, Rest: h.TCP}, h.Flags&unix.O_NONBLOCK != 0})
	}
	return all
}

// Reconnect sends their SYNs and returns the failures. It may be repeated.
func Reconnect(all []Handshake) (lost []error) {
	for _, h := range all {
		lost = append(lost, ForEach([]Connection{h.Connection}, func(fd int, s *tcprepair.Socket) error {
			return errors.Join(tcprepair.Reconnect(fd, s), unix.SetNonblock(fd, h.Nonblock))
		})...)
	}
	return lost
}
