package acceptqueue

import (
	"errors"
	"fmt"

	routes "github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/sockdiag"
)

// Why a connection was not put. After each of them but ErrIncomplete nothing of it is left,
// and nothing was sent to its peer (tcprepair.Socket.Refuse tells him).
var (
	// ErrFull: as many connections wait in the listener as its backlog allows.
	ErrFull = errors.New("the accept queue is full")
	// ErrExists: the host has this connection already.
	ErrExists = errors.New("the connection already exists")
	// ErrRefused: the kernel has not made a connection, for a reason that it does not tell or
	// that is told with this.
	ErrRefused = errors.New("the kernel did not create the connection")
	// ErrIncomplete: it was in the queue, but not as it was, and has been reset.
	ErrIncomplete = errors.New("the connection was queued but not fully restored")
)

// Put puts a connection that Drain has returned, or one like it, behind those that wait in a
// listener, given by any descriptor of it. It has returned when accept(2) would return
// the connection. Its local address must be the host's own by now, its packets must be held,
// and nobody may accept yet. For a moment the listener has another receive buffer and no
// SO_REUSEPORT, or, for MPTCP, a listener beside it. If its segments are signed, it needs the key (tcprepair.Socket.InheritKey).
func (f *Filler) Put(listener int, s *tcprepair.Socket) error { return f.put(listener, s, false) }

// PutGuest does that for a connection at another host's address, whose packets are delivered here
// all the same (package forward). It is as by inet.MakeGuest then, for which the listener is so for
// that moment.
func (f *Filler) PutGuest(listener int, s *tcprepair.Socket) error { return f.put(listener, s, true) }

func (f *Filler) put(listener int, s *tcprepair.Socket, guest bool) error {
	err := fits(s)
	if err == nil {
		err = f.check(listener, s, guest)
	}
	if err == nil {
		err = f.putChecked(listener, s, guest)
	}
	if err != nil {
		return fmt.Errorf("adding the connection between %v and %v to an accept queue: %w", s.Local, s.Remote, err)
	}
	return nil
}

func (f *Filler) putChecked(listener int, s *tcprepair.Socket, guest bool) error {
	protocol, err := inet.GetInt(listener, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	switch {
	case err != nil:
		return fmt.Errorf("reading SO_PROTOCOL: %w", err)
	case protocol == unix.IPPROTO_MPTCP:
		return f.putByHelper(listener, s, guest)
	}
	return f.putInto(listener, s, guest, 0)
}

// putInto makes the connection, in a listener of plain TCP, of whose group so many must be,
// if group is not 0.
func (f *Filler) putInto(listener int, s *tcprepair.Socket, guest bool, group uint32) (err error) {
	restore, err := makeRoom(listener, s)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, restore()) }()
	// Of a group of listeners with one port the kernel would choose one, whichever is named
	// (inet_steal_sock). One that looks alone gets what is meant for it; it stays in its group.
	grouped, err := inet.GetInt(listener, unix.SOL_SOCKET, unix.SO_REUSEPORT)
	if err != nil {
		return fmt.Errorf("reading SO_REUSEPORT: %w", err)
	}
	if grouped != 0 {
		if err := shared(listener, 0); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, shared(listener, grouped)) }()
	}
	if guest {
		err = inet.MakingGuests(listener, s.IPv6, func() error { return f.connect(listener, s, group) })
	} else {
		err = f.connect(listener, s, group)
	}
	if err != nil {
		return err
	}
	if err := f.fill(s, guest); err != nil {
		return fmt.Errorf("%w: %w", ErrIncomplete, errors.Join(err, sockdiag.Destroy(f.diag, endOf(s, f.device), unix.BPF_TCP_ESTABLISHED, unix.BPF_TCP_CLOSE_WAIT)))
	}
	return nil
}

// check finds out what can be known before.
func (f *Filler) check(listener int, s *tcprepair.Socket, guest bool) error {
	l, err := lookListener(listener)
	if err != nil {
		return err
	}
	f.device = l.device
	if l.port != s.Local.Port() {
		return fmt.Errorf("%w: the listener is on port %d", ErrRefused, l.port)
	}
	if l.waiting > l.backlog {
		return fmt.Errorf("%w: %d connections are queued, and the backlog is %d", ErrFull, l.waiting, l.backlog)
	}
	// To an address that is not the host's own, our acknowledgement would leave it.
	ways, err := routes.RouteGet(s.Local.Addr().Unmap().AsSlice())
	if !guest && (err != nil || len(ways) == 0 || ways[0].Type != unix.RTN_LOCAL) {
		return fmt.Errorf("%w: the address is not local: %w", ErrRefused, errors.Join(err, unix.EADDRNOTAVAIL))
	}
	have, err := look(f.diag, s, f.device)
	if err == nil && have.inode == 0 && (have.state == timeWait || have.state == tcprepair.FinWait2) {
		// An earlier connection ended here, and the peer has used its port again while the address was elsewhere.
		if err = sockdiag.Destroy(f.diag, endOf(s, f.device), unix.BPF_TCP_TIME_WAIT, unix.BPF_TCP_FIN_WAIT2); err == nil {
			have, err = look(f.diag, s, f.device)
		}
	}
	if err == nil && have != (found{}) {
		err = fmt.Errorf("%w in state %v", ErrExists, have.state)
	}
	return err
}

// negotiating calls do while this host allows all options that a connection may have negotiated.
func (f *Filler) negotiating(do func() error) (err error) {
	for _, setting := range f.off {
		forbid, err1 := allow(setting)
		if err1 != nil {
			return err1
		}
		defer func() { err = errors.Join(err, forbid()) }()
	}
	return do()
}

// connect makes the connection, without its data.
func (f *Filler) connect(listener int, s *tcprepair.Socket, group uint32) error {
	return f.negotiating(func() error { return f.assign(listener, s, group) })
}

func (f *Filler) assign(listener int, s *tcprepair.Socket, group uint32) (err error) {
	key := tupleOf(s)
	if err := f.listeners.Put(uint32(0), uint64(listener)); err != nil {
		return fmt.Errorf("passing the listener to the BPF program: %w", err)
	}
	defer func() { err = errors.Join(err, f.listeners.Delete(uint32(0))) }()
	o := orderFor(s)
	o.Group = group
	if err := f.orders.Put(key, o); err != nil {
		return fmt.Errorf("passing the connection to the BPF program: %w", err)
	}
	late := false
	defer func() {
		if !late {
			err = errors.Join(err, f.orders.Delete(key))
		}
	}()

	if err := s.Inject(s.Receive.Seq, nil, false); err != nil {
		return err
	}
	err = await(func() (bool, error) {
		err := f.orders.Lookup(key, &o)
		return o.Done != 0, err
	})
	switch {
	case errors.Is(err, errLate): // it may come yet, and is to be dropped then
		late, o.Group = true, nobody
		return fmt.Errorf("%w: the injected packet did not reach the BPF program: %w", ErrRefused, errors.Join(err, f.orders.Put(key, o)))
	case err != nil:
		return err
	case o.Result == -int32(unix.EINVAL):
		return fmt.Errorf("%w: the MSS of %d bytes is too small: %w",
			ErrRefused, s.Negotiated.MSS, unix.EINVAL)
	case o.Result != 0:
		return fmt.Errorf("%w: %w", ErrRefused, unix.Errno(-o.Result))
	}
	if err := f.awaitState(s, tcprepair.Established, 0); err != nil {
		return fmt.Errorf("%w: %w", ErrRefused, err)
	}
	return nil
}

func orderFor(s *tcprepair.Socket) order {
	flag := map[bool]uint8{true: 1}
	n := &s.Negotiated
	return order{
		// The offset of our clock comes from what it showed. What the peer's showed is not
		// known: 0 is no time that its packets would be compared with (tcp_paws_check).
		TSEcr: s.Timestamp,
		MSS:   uint16(n.MSS), ReceiveScale: n.ReceiveScale, SendScale: n.SendScale,
		Scaled: flag[n.Scaled], SACK: flag[n.SACK], Stamps: flag[n.Timestamps],
	}
}

// piece is how much data a segment has at most: with the kernel's own description of it, it
// fits into 32 KiB, which is what such packets are given. A larger one would be given twice
// of that, and count so in the receive buffer.
const piece = 32000

const (
	headers  = 40 + 40 // of IPv6, and of TCP with a signature
	smallest = 512
)

// mtuTo is that of the way that our packets take. Those for a guest are led back when they have
// set out for its home.
func (f *Filler) mtuTo(s *tcprepair.Socket, guest bool) (int, error) {
	if !guest {
		return f.mtu, nil
	}
	ways, err := routes.RouteGet(s.Local.Addr().Unmap().AsSlice())
	if err != nil || len(ways) == 0 {
		return 0, fmt.Errorf("looking up the route to %v: %w", s.Local.Addr(), errors.Join(err, unix.ENETUNREACH))
	}
	link, err := routes.LinkByIndex(ways[0].LinkIndex)
	if err != nil {
		return 0, fmt.Errorf("looking up the route to %v: %w", s.Local.Addr(), err)
	}
	return min(f.mtu, link.Attrs().MTU), nil
}

// fill gives the connection what the peer has sent.
func (f *Filler) fill(s *tcprepair.Socket, guest bool) error {
	data := s.Receive.Data
	mtu, err := f.mtuTo(s, guest)
	if err != nil {
		return err
	}
	size := min(piece, max(mtu-headers, smallest))
	for from := 0; from < len(data); from += size {
		to := min(from+size, len(data))
		if err := s.Inject(s.Receive.Seq+uint32(from), data[from:to], false); err != nil {
			return err
		}
		if err := f.awaitState(s, tcprepair.Established, to); err != nil {
			return err
		}
	}
	if s.State != tcprepair.CloseWait {
		return nil
	}
	if err := s.Inject(s.Receive.Seq+uint32(len(data)), nil, true); err != nil {
		return err
	}
	return f.awaitState(s, tcprepair.CloseWait, len(data)+1)
}

// awaitState waits until the connection is in a state, with so many bytes in its receive
// queue, and nobody's.
func (f *Filler) awaitState(s *tcprepair.Socket, state tcprepair.State, queued int) error {
	var have found
	err := await(func() (_ bool, err error) {
		have, err = look(f.diag, s, f.device)
		return have == found{state: state, queued: uint32(queued)}, err
	})
	switch {
	case !errors.Is(err, errLate):
		return err
	case have == found{}:
		return fmt.Errorf("connection not found: %w", err)
	}
	return fmt.Errorf("the connection is in state %v with %d of %d bytes queued, inode %d: %w", have.state, have.queued, queued, have.inode, err)
}
