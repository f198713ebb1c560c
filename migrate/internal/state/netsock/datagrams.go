package netsock

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// Datagrams lists those of an image, in sockets that have an address and in those for all addresses, and how many cannot be
// delivered as they came: to a socket that is bound to a group, or to a device and no address, or that was connected to somebody else since.
func Datagrams(m *image.Image) (addressed, anywhere []udp.Datagram, lost int) {
	for i := range m.Files {
		s := m.Files[i].UDP
		if s == nil {
			continue
		}
		local := s.Local.Addr().Unmap().WithZone("")
		bound := local.IsUnspecified() && boundTo(s.Options) != ""
		for _, d := range s.Queue {
			elsewhere := !local.IsUnspecified() && local != d.To.Addr()
			stranger := s.Remote.IsValid() && netip.AddrPortFrom(s.Remote.Addr().Unmap(), s.Remote.Port()) != d.From
			switch {
			case bound || elsewhere || stranger || local.IsMulticast():
				lost++
			case local.IsUnspecified():
				anywhere = append(anywhere, d)
			default:
				addressed = append(addressed, d)
			}
		}
	}
	return addressed, anywhere, lost
}

// DeliverDatagrams gives them to the sockets of this host. Those that were sent to an address
// of the source alone, or to a group, go to the address by which this host would answer, if their
// sockets hear anywhere. Otherwise they are lost: at that address the port may be somebody else's.
func DeliverDatagrams(all []udp.Datagram, anywhere bool) (lost int, err error) {
	var ready []udp.Datagram
	var errs []error
	here := make(map[netip.Addr]bool)
	answers := make(map[netip.Addr]netip.Addr)
	for _, d := range all {
		to, from := d.To.Addr(), d.From.Addr()
		local, known := here[to]
		if !known {
			routes, err := netlink.RouteGet(to.AsSlice())
			local = err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL
			here[to] = local
		}
		if local {
			ready = append(ready, d)
			continue
		}
		if !anywhere {
			lost++
			continue
		}
		by, known := answers[from]
		if !known {
			routes, err := netlink.RouteGet(from.AsSlice())
			if err != nil || len(routes) == 0 {
				errs = append(errs, fmt.Errorf("looking up the route to %v: %w", from, err))
				continue
			}
			by = endpointOf(routes[0].Src, 0).Addr()
			answers[from] = by
		}
		d.To = netip.AddrPortFrom(by, d.To.Port())
		ready = append(ready, d)
	}
	return lost, errors.Join(append(errs, udp.Deliver(ready))...)
}

// A BegunSocket is a UDP socket whose program has begun a datagram, in a process that stands still. It
// is plain data, to be kept for who takes over from an agent that died.
type BegunSocket struct {
	kind.Place
	Socket *udp.Socket
}

// BegunSockets lists those of an image.
func BegunSockets(m *image.Image) (all []BegunSocket) {
	for _, f := range kind.HeldFiles(m, func(f *image.File) bool { return f.UDP != nil && f.UDP.Unfinished != nil }) {
		s := *f.UDP
		s.Queue = nil // is delivered
		all = append(all, BegunSocket{f.Place, &s})
	}
	return all
}

// Begin has it hold back what its program has begun.
func (s *BegunSocket) Begin() error {
	own, err := s.Duplicate()
	if errors.Is(err, unix.ESRCH) {
		return nil // the process was killed
	}
	if err != nil {
		return fmt.Errorf("%v: %w", s.Place, err)
	}
	return errors.Join(s.Socket.Begin(own), unix.Close(own))
}

// DumpDatagrams reads what has come for the UDP sockets of the image and was not read yet, also for
// those that are on their way themselves. It stays there.
func DumpDatagrams(d *kind.TreeDump) error {
	all := kind.HeldFiles(d.Image, func(f *image.File) bool { return f.UDP != nil })
	return kind.InParallel(len(all), func(i int) error {
		f := all[i]
		own, err := f.Duplicate()
		if err != nil {
			return err
		}
		defer unix.Close(own)
		if f.UDP.Queue, err = udp.Queue(own); err != nil {
			return fmt.Errorf("reading the queue of %v: %w", f.Place, err)
		}
		return nil
	})
}
