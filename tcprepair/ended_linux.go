package tcprepair

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// Failure is the error that a restored socket tells first; 0: none. It is exactly the original's if a reset has brought that
// about (tcp_reset, net/ipv4/tcp_input.c) and an inet.HiddenReader has read it. A time-out cannot be had without the wait.
func (s *Socket) Failure() (_ unix.Errno, exact bool) {
	if !s.Failed {
		return 0, true
	}
	var was uint32
	decode(inet.Value(s.Options, unix.SOL_SOCKET, unix.SO_ERROR), &was)
	becomes := unix.ECONNRESET
	if s.NeverAnswered() {
		becomes = unix.ECONNREFUSED
	} else if unix.Errno(was) == unix.EPIPE {
		becomes = unix.EPIPE
	}
	return becomes, becomes == unix.Errno(was)
}

// NeverAnswered reports one that has Ended in its handshake, as far as an inet.HiddenReader has told.
func (s *Socket) NeverAnswered() bool { return inet.HistoryOf(s.Options).Has(inet.NeverAnswered) }

// end makes a socket that has had a connection. Whom with, nobody can ask it any
// more; here it is a peer of ours that says nothing.
func (s *Socket) end(fd int) (err error) {
	peer, err := s.mute()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unix.Close(peer)) }()
	former, err := s.former(peer)
	if err != nil {
		return err
	}
	switch failure, _ := s.Failure(); {
	case s.NeverAnswered():
		err = former.beRefused(fd)
	case failure == 0:
		err = former.endIn(fd, LastAck, 0, former.Send.end()+1)
	case failure == unix.EPIPE:
		err = former.endIn(fd, CloseWait, flagRST, former.Send.Seq)
	default:
		err = former.endIn(fd, Established, flagRST, former.Send.Seq)
	}
	if err != nil {
		return err
	}
	if err := s.reached(fd); err != nil {
		return err
	}
	if !s.Failed { // the program has been told
		if _, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ERROR); err != nil {
			return err
		}
	}
	return s.leaveRepair(fd)
}

// endIn brings a bound socket into a state, and has it get the peer's last segment there.
func (s *Socket) endIn(fd int, state State, flags byte, ack uint32) error {
	s.State = state
	if err := s.establish(fd, false); err != nil {
		return err
	}
	if err := s.equip(fd, false, nil); err != nil {
		return err
	}
	return s.inject(flags, s.receiveNext(), ack)
}

// beRefused has a socket send a SYN, which is answered with a reset: by us if it is bound, else by the host.
func (s *Socket) beRefused(fd int) error {
	remote, err := inet.Sockaddr(s.Remote, s.IPv6)
	if err != nil {
		return err
	}
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0) // the program's by now, if it was restored early
	if err == nil {
		err = errors.Join(
			unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON),
			unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, sendQueue),
			inet.SetInt(fd, unix.SOL_TCP, unix.TCP_QUEUE_SEQ, s.Send.Seq),
			unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP),
			unix.SetNonblock(fd, true))
	}
	if err != nil {
		return fmt.Errorf("preparing a SYN: %w", err)
	}
	if err := unix.Connect(fd, remote); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return fmt.Errorf("connecting: %w", err)
	}
	return errors.Join(unix.SetNonblock(fd, flags&unix.O_NONBLOCK != 0), s.inject(flagRST, 0, s.Send.Seq+1), s.set(fd, nil, inet.WhileSilent))
}

// endLate does what end does to a socket that was restored early, unless it is done.
func (s *Socket) endLate(fd int) error {
	i, err := readInfo(fd)
	if err != nil {
		return err
	}
	if i.state != Closed { // somebody did not come to the end of this
		if err := disconnect(fd); err != nil {
			return fmt.Errorf("disconnecting: %w", err)
		}
		return s.end(fd)
	}
	var have Socket
	if err := have.lookClosed(fd); err != nil || have.Ended {
		return errors.Join(err, s.leaveRepair(fd))
	}
	return s.end(fd)
}

// former is the connection, shortly before its end.
func (s *Socket) former(peer int) (*Socket, error) {
	former := *s
	former.Negotiated.MSS = maxUserMSS
	former.Receive.Seq, former.Send.Seq = 1, 1
	former.Window = Window{MaxWindow: maxUserMSS, ReceiveWindow: maxUserMSS, ReceiveWindowT: 1}
	name, err := unix.Getsockname(peer)
	if err == nil {
		former.Remote, err = inet.Endpoint(name)
	}
	return &former, err
}

// mute makes a peer on this host that neither answers nor sends: without one the
// host itself would answer with a reset.
func (s *Socket) mute() (fd int, err error) {
	other := Socket{IPv6: s.IPv6}
	if fd, err = other.socket(); err != nil {
		return -1, err
	}
	err = func() error {
		// connect(2) may give two sockets the same port, but never one that bind(2) chose.
		// With the peer's port, the restored socket would connect to itself.
		var anyPort unix.Sockaddr = &unix.SockaddrInet4{}
		if s.IPv6 {
			anyPort = &unix.SockaddrInet6{}
		}
		if err := unix.Bind(fd, anyPort); err != nil {
			return fmt.Errorf("reserving a port: %w", err)
		}
		if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON); err != nil {
			return fmt.Errorf("entering repair mode: %w", err)
		}
		if err := (inet.Filter{unix.BPF_RET | unix.BPF_K}).Attach(fd); err != nil { // takes nothing
			return fmt.Errorf("attaching a filter: %w", err)
		}
		to, err := inet.Sockaddr(s.Local, s.IPv6)
		if err != nil {
			return err
		}
		return unix.Connect(fd, to)
	}()
	if err != nil {
		return -1, errors.Join(fmt.Errorf("creating a temporary peer: %w", err), unix.Close(fd))
	}
	return fd, nil
}
