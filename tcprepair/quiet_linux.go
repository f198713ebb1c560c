package tcprepair

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// quietLayout is where a connection that has nothing in its queues says the rest of what it is
// (struct tcp_sock, include/linux/tcp.h).
type quietLayout struct {
	urgent                         kmem.Field
	microseconds                   kmem.Field // timestamps are of those; older kernels do not know it
	received, read                 kmem.Field // rcv_nxt, copied_seq
	written, sent, acknowledged    kmem.Field // write_seq, snd_nxt, snd_una
	update, window, maxWindow      kmem.Field
	receiveWindow, receiveWindowAt kmem.Field
	active                         kmem.Field // tcp_mstamp
	timestamp                      kmem.Field // what is added to the kernel's clock
}

// negotiatedLayout is where a connection says what was negotiated.
type negotiatedLayout struct {
	mss, timestamps, sack           kmem.Field
	scaled, sendScale, receiveScale kmem.Field
}

func (l *negotiatedLayout) read(sock []byte) Negotiated {
	number := func(f kmem.Field) uint32 { return uint32(f.Number(sock)) }
	n := Negotiated{MSS: number(l.mss), Timestamps: number(l.timestamps) != 0, SACK: number(l.sack) != 0, Scaled: number(l.scaled) != 0}
	if n.Scaled {
		n.SendScale, n.ReceiveScale = uint8(number(l.sendScale)), uint8(number(l.receiveScale))
	}
	return n
}

func (r *layoutReader) quiet() quietLayout {
	tcp := func(name string) kmem.Field { return r.field("tcp_sock", name) }
	q := quietLayout{
		urgent:   tcp("urg_data"),
		received: tcp("rcv_nxt"), read: tcp("copied_seq"),
		written: tcp("write_seq"), sent: tcp("snd_nxt"), acknowledged: tcp("snd_una"),
		update: tcp("snd_wl1"), window: tcp("snd_wnd"), maxWindow: tcp("max_window"),
		receiveWindow: tcp("rcv_wnd"), receiveWindowAt: tcp("rcv_wup"),
		timestamp: tcp("tsoffset"), active: tcp("tcp_mstamp"),
	}
	q.microseconds, _ = r.find("tcp_sock", "tcp_usec_ts")
	return q
}

func (r *layoutReader) negotiated() negotiatedLayout {
	option := func(name string) kmem.Field { return r.field("tcp_sock", "rx_opt."+name) }
	return negotiatedLayout{
		mss: option("mss_clamp"), timestamps: option("tstamp_ok"), sack: option("sack_ok"),
		scaled: option("wscale_ok"), sendScale: option("snd_wscale"), receiveScale: option("rcv_wscale"),
	}
}

// Halt lets DumpRest, or DumpQuiet, read a connection: from now on it sends nothing by itself. Resume
// or Discard end that. fd may be any descriptor of the socket. The caller needs CAP_NET_ADMIN in
// the user namespace of the socket's network.
func Halt(fd int) error {
	if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON); err != nil {
		return fmt.Errorf("entering repair mode: %w", err)
	}
	return nil
}

// Clock is what the timestamps of connections count by (RFC 7323), in milliseconds, from Linux
// 6.7 on an even number (do_tcp_getsockopt, net/ipv4/tcp.c).
func Clock() (uint32, error) {
	fd, err := (&Socket{}).socket()
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	now, err := inet.GetInt(fd, unix.SOL_TCP, unix.TCP_TIMESTAMP) // of which a new socket is not ahead
	if err != nil {
		return 0, fmt.Errorf("reading TCP_TIMESTAMP: %w", err)
	}
	return now, nil
}

// DumpQuiet does what DumpRest does to the socket of a Glance, by a copy of a connection after Halt
// and a later Clock, and reports that the connection has nothing in its queues; otherwise
// nothing is done. A copy of one that was not halted may have been made while it changed: it says
// what is so only if another copy does too, later.
func (l *Layout) DumpQuiet(s *Socket, sock []byte, clock uint32) (bool, error) {
	if len(sock) < l.Bytes {
		return false, nil
	}
	q := &l.quiet
	number := func(f kmem.Field) uint32 { return uint32(f.Number(sock)) }
	received, written := number(q.received), number(q.written)
	if State(l.state.Number(sock)) != Established ||
		number(q.read) != received || number(q.sent) != written || number(q.acknowledged) != written ||
		number(q.urgent) != 0 || number(q.microseconds) != 0 {
		return false, nil
	}
	s.State, s.Negotiated = Established, l.negotiated.read(sock)
	s.Receive, s.Send = Queue{Seq: received}, Queue{Seq: written}
	s.Window, s.Timestamp = l.window(sock), l.clock(sock, clock)
	return true, s.Validate()
}

// LastActive returns when a connection last sent or received a segment, by CLOCK_MONOTONIC of the initial time namespace.
func (l *Layout) LastActive(sock []byte) time.Duration {
	if len(sock) < l.Bytes {
		return 0
	}
	return time.Duration(l.quiet.active.Number(sock)) * time.Microsecond
}

func (l *Layout) window(sock []byte) Window {
	number := func(f kmem.Field) uint32 { return uint32(f.Number(sock)) }
	q := &l.quiet
	return Window{
		SendWL1: number(q.update), SendWindow: number(q.window), MaxWindow: number(q.maxWindow),
		ReceiveWindow: number(q.receiveWindow), ReceiveWindowT: number(q.receiveWindowAt),
	}
}

// clock is what the timestamps of a connection go on from. It is even, as an odd one would mean microseconds, and no less than what
// was sent: now may have been rounded down to that.
func (l *Layout) clock(sock []byte, now uint32) uint32 {
	return (now + uint32(l.quiet.timestamp.Number(sock)) + 2) &^ 1
}
