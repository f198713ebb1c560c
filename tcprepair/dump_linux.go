package tcprepair

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// ErrUnsupported says that a socket cannot be taken apart, with the reason.
var ErrUnsupported = inet.ErrUnsupported

// ErrConnecting is an ErrUnsupported that passes: the socket waits for an answer to its SYN, or, accepted early (TCP Fast Open),
// to its SYN-ACK.
var ErrConnecting = fmt.Errorf("a socket that is still connecting %w", ErrUnsupported)

// Look reads what of a socket can be read without repair mode, and disturbs
// nothing: of one without a connection that is everything, of one with a connection
// what tells it from others, what was set and negotiated. waiting is how
// many connections wait in a listener to be accepted.
//
// fd may be any descriptor of the socket.
func Look(fd int) (s *Socket, waiting int, err error) {
	s = &Socket{}
	info, err := s.identify(fd)
	if err == nil {
		err = s.readSettings(fd)
	}
	if err != nil {
		return nil, 0, err
	}
	if s.State.Connected() {
		s.Negotiated = info.negotiated
		if s.Negotiated.MSS, err = inet.GetInt(fd, unix.SOL_TCP, unix.TCP_MAXSEG); err != nil {
			return nil, 0, fmt.Errorf("reading TCP_MAXSEG: %w", err)
		}
		if s.awaitsFIN() {
			ready, err := inet.Ready(fd, unix.POLLRDHUP)
			if err != nil {
				return nil, 0, err
			}
			s.ReadShut = ready&unix.POLLRDHUP != 0
		}
		return s, 0, nil
	}
	if s.State == Closed {
		if err := s.lookClosed(fd); err != nil || s.Ended {
			return s, 0, err
		}
	}
	return s, int(info.unacked), s.readUnconnected(fd, info.mss)
}

// awaitsFIN reports a state in which the peer may still send something.
func (s *Socket) awaitsFIN() bool {
	return s.State == Established || s.State == FinWait1 || s.State == FinWait2
}

// Dump looks at a socket and reads the rest of it, as DumpRest does. Options that the kernel does not tell, as keys, are missing.
func Dump(fd int) (*Socket, error) { return DumpWith(nil, fd) }

// DumpWith is Dump with these, too.
func DumpWith(r *inet.HiddenReader, fd int) (*Socket, error) {
	hidden, err := r.Read(fd)
	if err != nil {
		return nil, err
	}
	s, _, err := Look(fd)
	if err == nil {
		s.Options = append(hidden, s.Options...)
		err = DumpRest(fd, s)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// DumpRest reads what Look, or a Glance, does not tell of a socket whose options nobody has
// changed since. It leaves it in repair mode, out of which Resume or
// Discard take it. Packets of the connection must be held before. A listener
// stays as it is, connections that wait in it are not looked at.
//
// fd may be any descriptor of the socket. The caller needs CAP_NET_ADMIN in the
// user namespace of the socket's network. On an error the socket is as it was.
func DumpRest(fd int, s *Socket) (err error) {
	if s.State == Listen || s.MPTCP {
		return nil
	}
	if err := Halt(fd); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, Resume(fd, s))
		}
	}()
	// Until now it could change.
	info, err := readInfo(fd)
	if err != nil {
		return err
	}
	s.State = info.state
	if s.State == Closed {
		return s.readClosed(fd)
	}
	s.Negotiated = info.negotiated
	if err := s.readConnection(fd); err != nil {
		return err
	}
	return s.Validate()
}

// identify reads what a socket is, its state and its addresses.
func (s *Socket) identify(fd int) (i info, err error) {
	is, err := inet.Identify(fd)
	if err != nil {
		return i, err
	}
	s.IPv6, s.MPTCP, s.UID, s.GID = is.IPv6, is.Protocol == unix.IPPROTO_MPTCP, is.UID, is.GID
	i, err = readInfo(fd)
	if err != nil {
		return i, err
	}
	s.State = i.state
	if s.State == synSent || s.State == synReceived {
		return i, ErrConnecting
	}
	if _, ok := stateNames[s.State]; !ok {
		return i, fmt.Errorf("a socket in state %v %w", s.State, ErrUnsupported)
	}
	if s.MPTCP && s.State != Listen && !isUnused(fd) {
		return i, fmt.Errorf("a Multipath TCP connection (MPTCP) %w", ErrUnsupported)
	}
	if err := s.readAddresses(fd); err != nil {
		return i, err
	}
	if layer, err := inet.Get(fd, unix.SOL_TCP, unix.TCP_ULP, inet.Longest); !s.MPTCP && err == nil && len(layer) > 0 {
		return i, fmt.Errorf("a socket with the upper-layer protocol %s (TCP_ULP) %w", bytes.TrimRight(layer, "\x00"), ErrUnsupported)
	}
	if s.State == Listen {
		s.Backlog = int(i.sacked)
	}
	return i, nil
}

// isUnused reports a socket that has no connection and has had none. The state that one of MPTCP tells is that of its first path.
func isUnused(fd int) bool {
	_, peer := unix.Getpeername(fd)
	ready, err := inet.Ready(fd, unix.POLLRDHUP)
	return errors.Is(peer, unix.ENOTCONN) && err == nil && ready&(unix.POLLRDHUP|unix.POLLERR) == 0
}

// readSettings reads what was set of a socket that is not in repair mode, which changes
// some of it.
func (s *Socket) readSettings(fd int) (err error) {
	if s.Options, err = inet.TCP.Read(fd, s.IPv6); err != nil {
		return err
	}
	if s.Headers, err = inet.ReadHeaders(fd, s.IPv6); err != nil {
		return err
	}
	if s.Buffers, err = inet.ReadBuffers(fd); err != nil {
		return err
	}
	s.Filter, err = inet.ReadFilter(fd, "a socket")
	return err
}

// readUnconnected reads options that mean something else in a connection. Where the program has not set
// TCP_MAXSEG, it tells the size of the last connection's segments, mss, which may be more than can be set.
//
// Of a new socket that is defaultMSS, so who has set just this looks as if he had not, and no other call
// tells (do_tcp_getsockopt, tcp_get_info): but for that there is inet.HiddenFields.
func (s *Socket) readUnconnected(fd int, mss uint32) error {
	all, err := inet.TCP.ReadUnconnected(fd)
	for _, o := range all {
		var size uint32
		if o.Name != unix.TCP_MAXSEG || decode(o.Value, &size) && size != mss && size != defaultMSS && size <= maxUserMSS {
			s.Options = append(s.Options, o)
		}
	}
	return err
}

const defaultMSS = 536 // TCP_MSS_DEFAULT, include/net/tcp.h

// info is what is used of struct tcp_info.
type info struct {
	state      State
	negotiated Negotiated // without MSS
	mss        uint32     // not of a listener
	unacked    uint32     // of a listener: how many connections wait in it
	sacked     uint32     // of a listener: its backlog
}

// Bits of tcpi_options (include/uapi/linux/tcp.h).
const (
	infoTimestamps = 1
	infoSACK       = 2
	infoScaled     = 4
)

func readInfo(fd int) (info, error) {
	// tcpi_state, ..., tcpi_options at 5, both scales at 6, tcpi_snd_mss at 16, tcpi_unacked at 24, tcpi_sacked at 28.
	raw, err := inet.Get(fd, unix.SOL_TCP, unix.TCP_INFO, 32)
	if err != nil {
		return info{}, fmt.Errorf("reading TCP_INFO: %w", err)
	}
	if len(raw) < 32 {
		return info{}, fmt.Errorf("truncated TCP_INFO of %d bytes", len(raw))
	}
	i := info{state: State(raw[0])}
	i.negotiated = Negotiated{
		Timestamps: raw[5]&infoTimestamps != 0, SACK: raw[5]&infoSACK != 0, Scaled: raw[5]&infoScaled != 0,
		SendScale: raw[6] & 0xf, ReceiveScale: raw[6] >> 4,
	}
	decode(raw[16:], &i.mss)
	decode(raw[24:], &i.unacked, &i.sacked)
	return i, nil
}

func (s *Socket) readAddresses(fd int) error {
	sa, err := unix.Getsockname(fd)
	if err != nil {
		return err
	}
	if s.Local, err = inet.Endpoint(sa); err != nil {
		return err
	}
	if s.Local.Addr().IsUnspecified() && s.Local.Port() == 0 {
		s.Local = netip.AddrPort{}
	}
	if !s.State.Connected() {
		return nil
	}
	if sa, err = unix.Getpeername(fd); err != nil {
		return err
	}
	s.Remote, err = inet.Endpoint(sa)
	return err
}

// lookClosed finds out whether a closed socket had a connection.
func (s *Socket) lookClosed(fd int) error {
	s.Remote = netip.AddrPort{}
	ready, err := inet.Ready(fd, unix.POLLRDHUP)
	s.Ended, s.Failed = ready&unix.POLLRDHUP != 0, ready&unix.POLLERR != 0
	return err
}

// readClosed reads what a connection has left.
func (s *Socket) readClosed(fd int) error {
	if err := s.lookClosed(fd); err != nil || !s.Ended {
		return err
	}
	if _, err := s.readReceived(fd); err != nil {
		return fmt.Errorf("reading the receive queue: %w", err)
	}
	return unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, noQueue)
}

// readConnection reads what a connection consists of. The socket is in repair mode.
func (s *Socket) readConnection(fd int) error {
	var err error
	if s.Negotiated.MSS, err = inet.GetInt(fd, unix.SOL_TCP, unix.TCP_MAXSEG); err != nil {
		return fmt.Errorf("reading TCP_MAXSEG: %w", err)
	}
	if s.Timestamp, err = inet.GetInt(fd, unix.SOL_TCP, unix.TCP_TIMESTAMP); err != nil {
		return fmt.Errorf("reading TCP_TIMESTAMP: %w", err)
	}
	raw, err := inet.Get(fd, unix.SOL_TCP, unix.TCP_REPAIR_WINDOW, 4*5)
	if err != nil {
		return fmt.Errorf("reading TCP_REPAIR_WINDOW: %w", err)
	}
	w := &s.Window
	if !decode(raw, &w.SendWL1, &w.SendWindow, &w.MaxWindow, &w.ReceiveWindow, &w.ReceiveWindowT) {
		return fmt.Errorf("unexpected TCP_REPAIR_WINDOW size of %d bytes", len(raw))
	}
	if err := s.readReceiveQueue(fd); err != nil {
		return fmt.Errorf("reading the receive queue: %w", err)
	}
	if err := s.readSendQueue(fd); err != nil {
		return fmt.Errorf("reading the send queue: %w", err)
	}
	return unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, noQueue)
}

// Queues of TCP_REPAIR_QUEUE (include/uapi/linux/tcp.h).
const (
	noQueue      = 0
	receiveQueue = 1
	sendQueue    = 2
)

func (s *Socket) readReceiveQueue(fd int) error {
	end, err := s.readReceived(fd)
	if err != nil {
		return err
	}
	if s.State.receivedFIN() {
		end--
	}
	s.Receive.Seq = end - uint32(len(s.Receive.Data))
	return nil
}

func (s *Socket) readSendQueue(fd int) error {
	n, err := unix.IoctlGetInt(fd, unix.SIOCOUTQ)
	if err != nil {
		return err
	}
	if s.Unsent, err = unix.IoctlGetInt(fd, siocOutQNSD); err != nil {
		return err
	}
	// Our FIN counts as a byte until it is acknowledged.
	fin := 0
	if s.State == FinWait1 || s.State == LastAck || s.State == Closing {
		fin = 1
		if s.Unsent > 0 {
			s.FINUnsent = true
			s.Unsent--
		}
	}
	end, got, err := peek(fd, sendQueue, n-fin, &s.Send)
	if err != nil {
		return err
	}
	if got != n-fin {
		return fmt.Errorf("read %d of %d bytes", got, n-fin)
	}
	s.Send.Seq = end - uint32(n)
	if s.State == FinWait2 {
		s.Send.Seq = end - 1
	}
	if s.State == Closing && s.FINUnsent {
		s.State = LastAck // the same but for the order of the FINs: in the end nothing is left in TIME-WAIT
	}
	return nil
}

const siocOutQNSD = 0x894b // SIOCOUTQNSD (include/uapi/linux/sockios.h)

// peekFromStart lets looks at the receive queue begin where it does, and change nothing: what a
// program has set (SO_PEEK_OFF) Resume sets again.
func (s *Socket) peekFromStart(fd int) error {
	for _, o := range s.Options {
		if o.Level == unix.SOL_SOCKET && o.Name == unix.SO_PEEK_OFF && !bytes.Equal(o.Value, encode(noOffset)) {
			return inet.SetInt(fd, unix.SOL_SOCKET, unix.SO_PEEK_OFF, noOffset)
		}
	}
	return nil
}

const noOffset = 1<<32 - 1 // -1

// peek reads n bytes of a queue, or how many it got, and the sequence number behind it.
func peek(fd, queue, n int, q *Queue) (end uint32, got int, err error) {
	if end, err = position(fd, queue); err != nil {
		return 0, 0, err
	}
	if n < 0 {
		return 0, 0, fmt.Errorf("invalid queue length of %d bytes", n)
	}
	if n == 0 {
		return end, 0, nil
	}
	q.Data = make([]byte, n)
	got, err = look(fd, q.Data)
	return end, got, err
}

// Resume lets a socket that Dump has read go on where it is. Packets that were
// held are to be delivered after it.
func Resume(fd int, s *Socket) error {
	if s.State == Listen || s.MPTCP {
		return nil
	}
	// Without a probe of the peer's window: nothing has happened.
	err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP)
	if err != nil {
		return fmt.Errorf("leaving repair mode: %w", err)
	}
	return inet.TCP.Set(fd, s.Options, nil, inet.AtLast)
}

// Discard closes a socket that Dump has read, if fd is its last descriptor:
// nobody is told.
func Discard(fd int) error { return unix.Close(fd) }
