package tcprepair

import (
	"errors"
	"time"
)

// A listener can be made to repeat the handshake of a connection, with the same sequence numbers:
//
//	PinSequence   creates a TIME-WAIT socket that determines the listener's initial sequence number
//	InjectSYN     replaces that socket with a connection request
//
// In both, s is the connection as it will be right after its handshake.

// reopenGap is the distance from the last sequence number of a TIME-WAIT socket to the initial one of
// the connection that reopens it (tcp_timewait_state_process, net/ipv4/tcp_minisocks.c; RFC 1122, 4.2.2.13).
const reopenGap = 65535 + 2

// PinSequence makes this host answer the peer's next SYN with the connection's own initial sequence number (Linux 6.10).
// Device is the interface that the listener is bound to, or empty. The requirements of [Restorer.RestoreTimeWait] apply.
func (s *Socket) PinSequence(device string) error {
	initial := s.Send.Seq - 1
	if initial == 0 {
		return errors.New("the kernel cannot choose 0 as an initial sequence number")
	}
	return (&Restorer{}).RestoreTimeWait(&TimeWait{
		Local: s.Local, Remote: s.Remote, IPv6: s.IPv6, Device: device, Reuse: true, Priority: Mute, Left: time.Second,
		SendNext: initial - reopenGap, ReceiveNext: s.beforeSYN(),
	})
}

// beforeSYN precedes the peer's initial sequence number: only a later SYN reopens a TIME-WAIT socket.
func (s *Socket) beforeSYN() uint32 { return s.Receive.Seq - 2 }

// InjectSYN sends the peer's SYN to this host. It offers the negotiated options except timestamps: a
// listener would start its clock at a random value, and the peer could discard all segments as old (RFC 7323, 5).
func (s *Socket) InjectSYN() error {
	return s.sendAsPeer(segment{seq: s.Receive.Seq - 1, flags: flagSYN, window: 1<<16 - 1, offer: &s.Negotiated})
}

// InjectReset removes whatever PinSequence, InjectSYN and an acknowledgement have created. The peer is not told.
func (s *Socket) InjectReset() error {
	return errors.Join(s.sendAsPeer(segment{seq: s.beforeSYN(), flags: flagRST}), s.sendAsPeer(segment{seq: s.Receive.Seq, flags: flagRST}))
}
