package acceptqueue

import (
	"errors"
	"fmt"
	"math"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/sockdiag"
)

// A half-open connection is recreated by repeating the peer's SYN. The listener then chooses three values that the peer
// may already know:
//
//  1. The initial sequence number comes from a TIME-WAIT socket that the SYN reopens (tcprepair.Socket.PinSequence).
//  2. The window scale follows from the listener's receive buffer, which is resized for that moment if necessary.
//  3. The timestamp offset cannot be influenced, so the connection continues without timestamps.

// States that a socket with a descriptor is never dumped in (include/net/tcp_states.h).
const (
	synReceived tcprepair.State = unix.BPF_TCP_SYN_RECV
	timeWait    tcprepair.State = unix.BPF_TCP_TIME_WAIT
)

// PutHalfOpen recreates a handshake that [Deferred.ListHalfOpen] has returned. The listener goes on with it as with any
// other: the peer's acknowledgement completes it, and the SYN-ACK is retransmitted until then. The conditions of
// [Filler.Put] apply, and [HalfOpenSupported] must have succeeded.
func (f *Filler) PutHalfOpen(listener int, s *tcprepair.Socket) error {
	err := fits(s)
	if err == nil {
		err = f.check(listener, s, false)
	}
	if err == nil {
		err = f.negotiating(func() error { return f.putHalfOpen(listener, s) })
	}
	if err != nil {
		return fmt.Errorf("restoring the handshake between %v and %v: %w", s.Local, s.Remote, err)
	}
	return nil
}

func (f *Filler) putHalfOpen(listener int, s *tcprepair.Socket) (err error) {
	had, _, err := tcprepair.Look(listener)
	if err != nil {
		return err
	}
	buffers, err := f.buffersFor(had, s.Negotiated)
	if err != nil {
		return err
	}
	priority, err := inet.GetInt(listener, unix.SOL_SOCKET, unix.SO_PRIORITY)
	if err != nil {
		return fmt.Errorf("reading SO_PRIORITY: %w", err)
	}
	defer func() {
		err = errors.Join(err, had.Buffers.Settle(listener), inet.SetInt(listener, unix.SOL_SOCKET, unix.SO_PRIORITY, priority))
	}()
	// The first SYN-ACK is not sent: the acknowledgement of the original one may be among the held packets.
	if err := errors.Join(buffers.Settle(listener), inet.SetInt(listener, unix.SOL_SOCKET, unix.SO_PRIORITY, tcprepair.Mute)); err != nil {
		return err
	}
	if err := f.request(s, string(inet.Value(had.Options, unix.SOL_SOCKET, unix.SO_BINDTODEVICE))); err != nil {
		return fmt.Errorf("%w: %w", ErrRefused, errors.Join(err, s.InjectReset()))
	}
	return nil
}

// request leaves the connection in SYN-RECEIVED.
func (f *Filler) request(s *tcprepair.Socket, device string) error {
	if err := s.PinSequence(device); err != nil {
		return err
	}
	if err := f.awaitState(s, timeWait, 0); err != nil {
		return fmt.Errorf("creating a TIME-WAIT socket (net.ipv4.tcp_max_tw_buckets): %w", err)
	}
	if err := s.InjectSYN(); err != nil {
		return err
	}
	return f.awaitState(s, synReceived, 0)
}

// HalfOpenSupported tells why this kernel cannot PutHalfOpen; nil, if it can. It repeats a handshake on the loopback
// device. Before Linux 6.10, a listener ignores the sequence number that a TIME-WAIT socket gives it.
func HalfOpenSupported() error {
	f := &Filler{}
	var err error
	if f.diag, err = sockdiag.Dial(); err != nil {
		return err
	}
	defer f.diag.Close()
	listener, local, err := listenAtLoopback(func(int) error { return nil })
	if err != nil {
		return err
	}
	defer unix.Close(listener)
	// The peer's port discards the SYN-ACK, which a free port would answer with a reset.
	peer, remote, err := listenAtLoopback(inet.Filter{unix.BPF_RET | unix.BPF_K}.Attach)
	if err != nil {
		return err
	}
	defer unix.Close(peer)
	s := &tcprepair.Socket{
		State: tcprepair.Established, Local: local, Remote: remote, Negotiated: tcprepair.Negotiated{MSS: 536},
		Send: tcprepair.Queue{Seq: 1 << 20}, Receive: tcprepair.Queue{Seq: 1 << 24},
	}
	if err = f.request(s, ""); err == nil {
		err = s.Inject(s.Receive.Seq, nil, false)
	}
	// When the reset has taken effect, so has the acknowledgement. A connection that was reset stays in the queue.
	if err := errors.Join(err, s.InjectReset(), f.awaitState(s, 0, 0)); err != nil {
		return err
	}
	if queued, err := readable(listener); queued || err != nil {
		return err
	}
	return fmt.Errorf("restoring half-open connections needs Linux 6.10 or later: %w", errors.ErrUnsupported)
}

func listenAtLoopback(prepare func(fd int) error) (int, netip.AddrPort, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, netip.AddrPort{}, err
	}
	err = errors.Join(prepare(fd), unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}), unix.Listen(fd, 1))
	name, unnamed := unix.Getsockname(fd)
	if err = errors.Join(err, unnamed); err != nil {
		return -1, netip.AddrPort{}, errors.Join(fmt.Errorf("listening on the loopback device: %w", err), unix.Close(fd))
	}
	return fd, endpoint(name), nil
}

// windowLimits decide which window scale a listener chooses (tcp_openreq_init_rwin).
type windowLimits struct {
	buffers inet.Buffers
	clamp   string // the value of TCP_WINDOW_CLAMP
}

// receiveLocked is SOCK_RCVBUF_LOCK (include/uapi/linux/socket.h).
const receiveLocked = 2

// buffersFor returns buffers with which a listener chooses the negotiated window scale.
func (f *Filler) buffersFor(listener *tcprepair.Socket, n tcprepair.Negotiated) (inet.Buffers, error) {
	if !n.Scaled {
		return listener.Buffers, nil
	}
	candidates := []inet.Buffers{listener.Buffers}
	// An MPTCP listener cannot unlock its buffer again, and the SYN may go to any listener of a group.
	if !listener.MPTCP && !inet.IsSet(listener.Options, unix.SOL_SOCKET, unix.SO_REUSEPORT) {
		// Half of a locked buffer limits the window, and the scale is the smallest that can express this limit.
		resized := listener.Buffers
		resized.Receive, resized.Locks = uint32(min(uint64(7)<<(14+n.ReceiveScale), math.MaxInt32-1)), resized.Locks|receiveLocked
		candidates = append(candidates, resized)
	}
	for _, b := range candidates {
		limits := windowLimits{b, string(inet.Value(listener.Options, unix.SOL_TCP, unix.TCP_WINDOW_CLAMP))}
		if _, known := f.scales[limits]; !known {
			scale, err := limits.chosenScale()
			if err != nil {
				return b, fmt.Errorf("measuring the window scale: %w", err)
			}
			f.scales[limits] = scale
		}
		if f.scales[limits] == n.ReceiveScale {
			return b, nil
		}
	}
	return inet.Buffers{}, fmt.Errorf("%w: the listener would not choose the window scale %d (net.ipv4.tcp_rmem)", ErrRefused, n.ReceiveScale)
}

// scalesAt is the offset of tcpi_snd_wscale:4 and tcpi_rcv_wscale:4 in struct tcp_info.
const scalesAt = 6

// chosenScale connects to a listener with these limits, and returns the scale that it offers.
func (l windowLimits) chosenScale() (uint8, error) {
	client, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(client)
	listener, at, err := listenAtLoopback(func(fd int) error {
		if err := l.buffers.Settle(fd); err != nil || l.clamp == "" {
			return err
		}
		return unix.SetsockoptString(fd, unix.SOL_TCP, unix.TCP_WINDOW_CLAMP, l.clamp)
	})
	if err != nil {
		return 0, err
	}
	defer unix.Close(listener)
	if err := unix.Connect(client, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())}); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return 0, err
	}
	if err := await(func() (bool, error) { return readable(listener) }); err != nil {
		return 0, err
	}
	server, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(server)
	info, err := inet.Get(server, unix.SOL_TCP, unix.TCP_INFO, scalesAt+1)
	// In repair mode both ends close without a packet.
	if err := errors.Join(err, tcprepair.Halt(client), tcprepair.Halt(server)); err != nil {
		return 0, err
	}
	return info[scalesAt] >> 4, nil
}
