package tcprepair

import (
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// Activate lets a restored connection live: it says hello to the peer by a probe
// of its window, unless its queues are empty, sends what was not sent before, and takes packets. It does
// nothing to a socket without a connection. What it needs of s is in its Rest. It
// may be repeated, by whoever does not know whether it was done, as long as the
// program has not used the socket. A connection that cannot go on where it was is reset; after an
// error that is about its options only it lives.
func (r *Restorer) Activate(fd int, s *Socket) error {
	if !s.State.Connected() {
		return nil
	}
	if s.Told {
		if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP); err != nil {
			return fmt.Errorf("leaving repair mode: %w", err)
		}
		return inet.TCP.Set(fd, s.Options, r.fresh(s).connected, inet.AtLast)
	}
	if err := s.goOn(fd); err != nil {
		return errors.Join(err, Reset(fd))
	}
	// So they are already, but for what the queues needed when they were filled.
	if send, receive := s.room(); send != s.Buffers.Send || receive != s.Buffers.Receive {
		if err := s.Buffers.Force(fd); err != nil {
			return err
		}
	}
	if err := s.Buffers.Lock(fd); err != nil {
		return err
	}
	if s.Unsent > 0 {
		return s.finish(fd, r.fresh(s).raised)
	}
	return s.finish(fd, r.fresh(s).connected)
}

// goOn takes a connection out of repair mode and sends what was not sent before.
func (s *Socket) goOn(fd int) error {
	if s.inFlight() {
		var priority uint32
		decode(inet.Value(s.Options, unix.SOL_SOCKET, unix.SO_PRIORITY), &priority)
		if err := setPriority(fd, priority); err != nil {
			return err
		}
	}
	var unsent []byte
	if s.Unsent > 0 {
		var err error
		if unsent, err = s.unsent(fd); err != nil {
			return err
		}
	}
	off := unix.TCP_REPAIR_OFF
	if s.State == Established && s.Send.bytes()+s.Receive.bytes() == 0 && s.Window.SendWindow >= s.Window.MaxWindow/2 {
		off = unix.TCP_REPAIR_OFF_NO_WP // the answer to a window probe could not let it send sooner
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, off); err != nil {
		return fmt.Errorf("leaving repair mode: %w", err)
	}
	if err := s.acknowledge(); err != nil {
		return err
	}
	if len(unsent) > 0 { // which the program has been allowed to write
		const unbounded = 1<<32 - 1
		if err := inet.SetInt(fd, unix.SOL_TCP, unix.TCP_NOTSENT_LOWAT, unbounded); err != nil {
			return fmt.Errorf("raising TCP_NOTSENT_LOWAT: %w", err)
		}
		if err := write(fd, unsent); err != nil {
			return fmt.Errorf("sending unsent data: %w", err)
		}
	}
	if s.FINUnsent {
		if err := unix.Shutdown(fd, unix.SHUT_WR); err != nil && !errors.Is(err, unix.ENOTCONN) {
			return fmt.Errorf("sending FIN: %w", err)
		}
	}
	return nil
}

// acknowledge has the socket tell its peer what has come and how much room there is, if that may be news. The probe does not:
// it is of an old sequence number, so the peer only answers. If he knew of no room, he would send nothing until his own
// probe, as the socket takes him to know it, and tells him only when there is twice as much (tcp_cleanup_rbuf).
func (s *Socket) acknowledge() error {
	if s.Receive.bytes() == 0 && s.Window.ReceiveWindowT == s.Receive.Seq {
		return nil
	}
	return s.inject(0, s.Receive.Seq-1, s.Send.Seq) // as a keepalive is, which is answered
}

// Settle does ahead what Activate has to do for a connection that has nothing in its queues, as far as
// that can be done in repair mode: the rest is in Settled.
func (r *Restorer) Settle(fd int, s *Socket) error {
	if err := s.Buffers.Lock(fd); err != nil {
		return err
	}
	early := *s
	early.Options = slices.DeleteFunc(slices.Clone(s.Options), func(o inet.Option) bool { return isLate(&o) })
	return early.finish(fd, r.fresh(s).connected)
}

// Activate lets one live, as a Restorer does.
func Activate(fd int, s *Socket) error { return (&Restorer{}).Activate(fd, s) }

// unsent is what the socket has not been given to send yet: all of it, unless
// somebody has been there before. It leaves the socket in repair mode.
func (s *Socket) unsent(fd int) ([]byte, error) {
	if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON); err != nil {
		return nil, fmt.Errorf("entering repair mode: %w", err)
	}
	next, err := position(fd, sendQueue)
	if err != nil {
		return nil, err
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, noQueue); err != nil {
		return nil, fmt.Errorf("setting TCP_REPAIR_QUEUE: %w", err)
	}
	missing := int(int32(s.Send.end() - next)) // a FIN counts, too
	return s.Send.Data[len(s.Send.Data)-min(max(missing, 0), s.Unsent):], nil
}
