package tcprepair

import (
	"encoding/binary"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// Closed is a connection that its program has closed and that the kernel brings to its end (an orphan: tcp_close, net/ipv4/tcp.c), by a
// copy of its socket and a later Clock. How many bytes wait to be sent, or to be acknowledged, is told; they are to be read from
// elsewhere. It is nil for another socket, or one that has something special.
func (l *Layout) Closed(sock []byte, clock uint32) (s *Socket, bytes int) {
	g := l.Glance(sock, uint32(l.user.Number(sock)), 0)
	q := &l.quiet
	if g == nil || !g.Socket.State.Shut() || !l.owner.IsZero(sock) || !q.microseconds.IsZero(sock) {
		return nil, 0
	}
	number := func(f kmem.Field) uint32 { return uint32(f.Number(sock)) }
	s = g.Socket
	s.Own, s.ReadShut = nil, false
	for _, o := range []struct {
		level, name int
		value       uint32
	}{{unix.SOL_SOCKET, unix.SO_REUSEADDR, min(number(l.reuse), 1)}, {unix.SOL_SOCKET, unix.SO_REUSEPORT, number(l.reusePort)}, {unix.SOL_SOCKET, unix.SO_MARK, inet.OwnMark(number(l.mark))}, {unix.SOL_IP, unix.IP_TOS, number(l.tos)}} {
		if o.value != 0 && (o.level != unix.SOL_IP || !s.IPv6) {
			s.Options = append(s.Options, inet.Option{Level: o.level, Name: o.name, Value: binary.NativeEndian.AppendUint32(nil, o.value)})
		}
	}
	if s.Local.Addr().Is4In6() { // whatever net.ipv6.bindv6only is there
		s.Options = append(s.Options, inet.Option{Level: unix.SOL_IPV6, Name: unix.IPV6_V6ONLY, Value: encode(0)})
	}
	written, sent, acknowledged, received := number(q.written), number(q.sent), number(q.acknowledged), number(q.received)
	if s.State.receivedFIN() {
		received--
	}
	if s.State == FinWait2 {
		acknowledged-- // the FIN was
	}
	if bytes = int(int32(written-acknowledged)) - 1; bytes < 0 {
		return nil, 0 // it is just coming to its end
	}
	if unsent := int(written - sent); unsent > 0 {
		s.FINUnsent, s.Unsent = true, unsent-1
	}
	if s.State == Closing && s.FINUnsent {
		s.State = LastAck // as for Dump
	}
	s.Receive, s.Send = Queue{Seq: received}, Queue{Seq: acknowledged}
	s.Window = l.window(sock)
	s.Timestamp = l.clock(sock, clock)
	return s, bytes
}

// RestoreClosed makes such a connection on this host, which has its local address, and leaves it to the kernel: it sends what
// was not sent, and again what was not acknowledged. Its packets need not be held. What is told of Restore holds, too. If the host has a connection of these ends, that is left alone: ErrConnected.
func (r *Restorer) RestoreClosed(s *Socket) error {
	fd, err := r.Restore(s, false)
	if err != nil {
		return err
	}
	// Should this process die half way, the peer is reset: he must not take what he has got for all.
	if err = unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}); err == nil {
		err = errors.Join(r.Activate(fd, s), unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{}))
	}
	return errors.Join(err, unix.Close(fd))
}
