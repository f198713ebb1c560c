package tcprepair

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// Repair mode cannot create a socket in SYN-SENT. The peer has acknowledged nothing yet, so such a socket migrates as a
// closed one that is bound to its local end, and connects again on the destination.

// Offsets in struct tcp_info (include/uapi/linux/tcp.h).
const (
	infoTotalRetransmits = 100
	infoNotSentBytes     = 144
	infoBytesSent        = 200
)

// LookConnecting reads a socket for which [Look] returned [ErrConnecting], and reports whether its SYN has already been
// retransmitted. It returns the same error if the handshake cannot be repeated, as with TCP Fast Open or MPTCP.
func LookConnecting(fd int) (s *Socket, retransmitted bool, err error) {
	is, err := inet.Identify(fd)
	if err != nil {
		return nil, false, err
	}
	info, err := inet.Get(fd, unix.SOL_TCP, unix.TCP_INFO, infoBytesSent+8)
	if err != nil {
		return nil, false, fmt.Errorf("reading TCP_INFO: %w", err)
	}
	number := func(at int) uint32 { return binary.NativeEndian.Uint32(info[at:]) }
	if len(info) < infoBytesSent+8 || State(info[0]) != synSent || is.Protocol != unix.IPPROTO_TCP || number(infoNotSentBytes)|number(infoBytesSent) != 0 {
		return nil, false, ErrConnecting
	}
	s = &Socket{State: Closed, IPv6: is.IPv6, UID: is.UID, GID: is.GID}
	if err := errors.Join(s.readAddresses(fd), s.readSettings(fd), s.readUnconnected(fd, number(16))); err != nil {
		return nil, false, err
	}
	if s.Connecting, err = s.readPendingPeer(fd); err != nil || inet.IsSet(s.Options, unix.SOL_TCP, unix.TCP_FASTOPEN_CONNECT) {
		return nil, false, ErrConnecting // it may have been refused meanwhile
	}
	return s, number(infoTotalRetransmits) > 0, nil
}

// readPendingPeer uses SO_PEERNAME, because getpeername(2) fails in SYN-SENT.
func (s *Socket) readPendingPeer(fd int) (netip.AddrPort, error) {
	size := unix.SizeofSockaddrInet4
	if s.IPv6 {
		size = unix.SizeofSockaddrInet6
	}
	raw, err := inet.Get(fd, unix.SOL_SOCKET, unix.SO_PEERNAME, size)
	peer := inet.ParseSockaddr(raw)
	if s.IPv6 {
		peer = netip.AddrPortFrom(netip.AddrFrom16(peer.Addr().As16()).WithZone(s.Local.Addr().Zone()), peer.Port())
	}
	return peer, err
}

// Reconnect begins the handshake of a restored socket that was [Socket.Connecting], once the host has its local address. It
// leaves the socket non-blocking, and may be repeated until the program runs.
func Reconnect(fd int, s *Socket) error {
	i, err := readInfo(fd)
	if err != nil || i.state != Closed {
		return err
	}
	var now Socket
	if err := now.lookClosed(fd); err != nil || now.Ended || now.Failed { // an earlier call has been refused
		return err
	}
	peer, err := inet.Sockaddr(s.Connecting, s.IPv6)
	if err == nil {
		err = unix.SetNonblock(fd, true)
	}
	if err == nil {
		err = inet.Dial(fd, peer, s.Options)
	}
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return fmt.Errorf("connecting to %v again: %w", s.Connecting, err)
	}
	return nil
}
