package acceptqueue

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A kernel without bpf_sk_assign_tcp_reqsk creates a connection only from a whole handshake, in which the
// listener chooses three values that the peer already knows:
//
//  1. The initial sequence number comes from a TIME-WAIT socket that the SYN reopens (tcprepair.Socket.PinSequence).
//  2. The window scale follows from the listener's receive buffer, which is resized while the SYN is processed.
//  3. The timestamp offset cannot be influenced, so the connection continues without timestamps.

// repeatHandshake creates the connection, without its data. After an error nothing of it is usable.
func (f *Filler) repeatHandshake(listener int, s *tcprepair.Socket, group uint32) error {
	err := f.request(listener, s, group)
	if err == nil {
		// A listener with TCP_DEFER_ACCEPT ignores an acknowledgement without data, unless it is out of order (tcp_check_req).
		err = s.Inject(s.Receive.Seq+1, nil, false)
	}
	if err == nil {
		err = f.awaitState(s, tcprepair.Established, 0)
	}
	if err == nil {
		err = f.verifyScale(s)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrRefused, errors.Join(err, s.InjectReset()))
	}
	return nil
}

// request leaves the connection in SYN-RECEIVED. The listener's SYN-ACK has the priority tcprepair.Mute.
func (f *Filler) request(listener int, s *tcprepair.Socket, group uint32) (err error) {
	device, err := unix.GetsockoptString(listener, unix.SOL_SOCKET, unix.SO_BINDTODEVICE)
	if err != nil {
		return fmt.Errorf("reading SO_BINDTODEVICE: %w", err)
	}
	if err := s.PinSequence(device); err != nil {
		return err
	}
	if err := f.awaitState(s, timeWait, 0); err != nil {
		return fmt.Errorf("creating a TIME-WAIT socket (net.ipv4.tcp_max_tw_buckets): %w", err)
	}
	buffers, err := inet.ReadBuffers(listener)
	if err != nil {
		return err
	}
	priority, err := inet.GetInt(listener, unix.SOL_SOCKET, unix.SO_PRIORITY)
	if err != nil {
		return fmt.Errorf("reading SO_PRIORITY: %w", err)
	}
	defer func() { err = errors.Join(err, buffers.Settle(listener), setPriority(listener, priority)) }()
	if err := errors.Join(f.share.buffersFor(buffers, s.Negotiated).Settle(listener), setPriority(listener, tcprepair.Mute)); err != nil {
		return err
	}
	if err := f.steer(listener, s, group, s.InjectSYN); err != nil {
		return err
	}
	return f.awaitState(s, synReceived, 0)
}

// States that a socket with a descriptor is never dumped in (include/net/tcp_states.h).
const (
	synReceived tcprepair.State = unix.BPF_TCP_SYN_RECV
	timeWait    tcprepair.State = unix.BPF_TCP_TIME_WAIT
)

func setPriority(fd int, priority uint32) error {
	if err := inet.SetInt(fd, unix.SOL_SOCKET, unix.SO_PRIORITY, priority); err != nil {
		return fmt.Errorf("setting SO_PRIORITY: %w", err)
	}
	return nil
}

// verifyScale fails if the peer would misread the connection's windows.
func (f *Filler) verifyScale(s *tcprepair.Socket) error {
	scale, err := receiveScale(f.diag, s, f.device)
	if err == nil && scale != s.Negotiated.ReceiveScale {
		err = fmt.Errorf("the listener chose the window scale %d instead of %d", scale, s.Negotiated.ReceiveScale)
	}
	return err
}

// A windowShare is the part of a receive buffer that the kernel offers as a window. It depends on the
// kernel's version and on net.ipv4.tcp_adv_win_scale.
type windowShare float64

// receiveLocked is SOCK_RCVBUF_LOCK (include/uapi/linux/socket.h).
const receiveLocked = 2

// measureShare reads the first window of a socket that connects to itself in repair mode, which sends nothing.
func measureShare() (windowShare, error) {
	const (
		buffer      = 32000 // its window needs no scale
		smallestMSS = 88    // the window is rounded down to whole segments
		windowAt    = 12    // rcv_wnd in struct tcp_repair_window
	)
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	self := &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}
	if err := errors.Join(
		unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON),
		unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_MAXSEG, smallestMSS),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, buffer/2),
		unix.Bind(fd, self)); err != nil {
		return 0, err
	}
	bound, err := unix.Getsockname(fd)
	if err != nil {
		return 0, err
	}
	if err := unix.Connect(fd, bound); err != nil {
		return 0, err
	}
	raw, err := inet.Get(fd, unix.SOL_TCP, unix.TCP_REPAIR_WINDOW, 20)
	if err != nil {
		return 0, err
	}
	return windowShare(binary.NativeEndian.Uint32(raw[windowAt:])) / buffer, nil
}

// buffersFor returns buffers with which a listener chooses the negotiated window scale. A locked receive buffer
// limits the window, and the scale is the smallest that can express this limit (tcp_select_initial_window).
func (share windowShare) buffersFor(b inet.Buffers, n tcprepair.Negotiated) inet.Buffers {
	present := max(bits.Len32(uint32(float64(b.Receive)*float64(share)))-16, 0)
	if !n.Scaled || b.Locks&receiveLocked != 0 && present == int(n.ReceiveScale) {
		return b
	}
	window := float64(uint64(1)<<(16+n.ReceiveScale)) * 7 / 8 // leaves room for the error of the measurement
	b.Receive, b.Locks = uint32(min(window/float64(share), math.MaxInt32))&^1, b.Locks|receiveLocked
	return b
}
