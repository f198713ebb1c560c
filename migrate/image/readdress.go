package image

import (
	"net/netip"

	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// A Readdressing maps the source's addresses of containers to those that they get on the destination. Their sockets are
// restored with the new addresses. A peer outside the group does not notice, because the host translates its packets anyway.
type Readdressing map[netip.Addr]netip.Addr

// Of returns the new address, in the notation of the old one, or the old one if that does not change.
func (r Readdressing) Of(a netip.Addr) netip.Addr {
	switch to, ok := r[a.Unmap()]; {
	case !ok:
		return a
	case a.Is4In6():
		return netip.AddrFrom16(to.As16())
	default:
		return to
	}
}

// Set changes the addresses of endpoints.
func (r Readdressing) Set(ends ...*netip.AddrPort) {
	for _, end := range ends {
		*end = netip.AddrPortFrom(r.Of(end.Addr()), end.Port())
	}
}

func (r Readdressing) tcp(s **tcprepair.Socket) {
	*s = changed(*s, func(s *tcprepair.Socket) { r.Set(&s.Local, &s.Remote, &s.Connecting) })
}

func (r Readdressing) udp(s *udp.Socket) {
	r.Set(&s.Local, &s.Remote)
	changeEach(&s.Queue, func(d *udp.Datagram) { r.Set(&d.From, &d.To) })
	s.Unfinished = changed(s.Unfinished, func(u *udp.Unfinished) {
		u.From = r.Of(u.From)
		r.Set(&u.To)
	})
}

// Readdressed is the image with the new addresses in its sockets. It shares everything else with m, which stays as it is.
// Pre-staged connections are left alone, because they refer to an [Early] that has been changed already.
func (m *Image) Readdressed(r Readdressing) *Image {
	if len(r) == 0 {
		return m
	}
	return changed(m, func(m *Image) {
		changeEach(&m.Files, func(f *File) {
			if f.UDP = changed(f.UDP, r.udp); f.Early == 0 {
				r.tcp(&f.TCP)
			}
		})
		changeEach(&m.Orphans, r.tcp)
		changeEach(&m.TimeWaits.All, func(w *tcprepair.TimeWait) { r.Set(&w.Local, &w.Remote) })
	})
}

// Readdressed is the pre-staged state with the new addresses, likewise.
func (e *Early) Readdressed(r Readdressing) *Early {
	if len(r) == 0 {
		return e
	}
	return changed(e, func(e *Early) { changeEach(&e.Connections, func(c *EarlyConnection) { r.tcp(&c.TCP) }) })
}

// Readdressed are the queues with the new addresses, likewise.
func (q *AcceptQueues) Readdressed(r Readdressing) *AcceptQueues {
	return changed(q, func(q *AcceptQueues) {
		changeEach(&q.Queues, func(queue *AcceptQueue) { changeEach(&queue.Connections, r.tcp) })
	})
}
