package tcprepair

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A Restorer makes sockets. It knows how new ones look, so that many are made
// quickly; as that can change (sysctl(8)), it is to be used for a moment. Its methods
// may be called from any goroutine of one network namespace.
type Restorer struct {
	four, six func() fresh
	trimmed   sync.Map // see withoutDefaults
}

// fresh is how options are in new sockets of a family, and in those that were given a
// connection; nil: not known. raised is for a connection whose unsent data Activate has written.
type fresh struct{ unbound, connected, raised inet.Fresh }

// NewRestorer returns a Restorer that inspects a new socket of each family when it first needs one. If that fails,
// it reads each option of each socket instead. The error is always nil.
func NewRestorer() (*Restorer, error) {
	inspect := func(ipv6 bool) func() fresh {
		return sync.OnceValue(func() fresh {
			f, err := freshOptions(ipv6)
			if err != nil {
				return fresh{}
			}
			return f
		})
	}
	return &Restorer{four: inspect(false), six: inspect(true)}, nil
}

func freshOptions(ipv6 bool) (f fresh, err error) {
	fd, err := (&Socket{IPv6: ipv6}).socket()
	if err != nil {
		return f, err
	}
	defer unix.Close(fd)
	if f.unbound, err = inet.TCP.Fresh(fd, ipv6); err != nil {
		return f, err
	}
	f.connected = maps.Clone(f.unbound)
	delete(f.connected, inet.TCP.Kind(unix.SOL_SOCKET, unix.SO_PRIORITY)) // depends on IP_TOS
	// They are the connection's, and set whatever they are.
	f.connected[inet.TCP.Kind(unix.SOL_SOCKET, unix.SO_INCOMING_CPU)] = nil
	f.connected[inet.TCP.Kind(unix.SOL_TCP, unix.TCP_WINDOW_CLAMP)] = nil
	f.raised = maps.Clone(f.connected)
	f.raised[inet.TCP.Kind(unix.SOL_TCP, unix.TCP_NOTSENT_LOWAT)] = nil
	return f, nil
}

// Restore makes a socket of what Dump has read on another host. A connection is
// in repair mode until Activate; a listener takes connections from now on. It comes before those of its
// connections that have ended, and before any is activated.
//
// Packets of the connection must be held: what Restore itself makes the kernel
// answer is to be dropped, and so is what it sends again until Activate, which has the priority Mute. The local address must be the host's own by now; early,
// it may become that later, before Arrive.
// The descriptor is non-blocking and closed by exec. The caller needs
// CAP_NET_ADMIN and CAP_NET_RAW. On an error nothing is left.
func (r *Restorer) Restore(s *Socket, early bool) (fd int, err error) {
	if err := s.Validate(); err != nil {
		return -1, err
	}
	if fd, err = s.socket(); err != nil {
		return -1, err
	}
	if err := s.build(fd, early, r.fresh(s).unbound); err != nil {
		ends := s.Local.String()
		if s.Remote.IsValid() {
			ends += " and " + s.Remote.String()
		}
		return -1, errors.Join(fmt.Errorf("restoring a %v socket (%s): %w", s.State, ends, err), unix.Close(fd))
	}
	return fd, nil
}

func (r *Restorer) fresh(s *Socket) fresh {
	switch {
	case s.MPTCP || r.four == nil:
		return fresh{}
	case s.IPv6:
		return r.six()
	}
	return r.four()
}

// Restore makes one socket, as a Restorer does.
func Restore(s *Socket, early bool) (fd int, err error) { return (&Restorer{}).Restore(s, early) }

func (s *Socket) socket() (int, error) {
	i := inet.Identity{IPv6: s.IPv6, Protocol: unix.IPPROTO_TCP, UID: s.UID, GID: s.GID}
	if s.MPTCP {
		i.Protocol = unix.IPPROTO_MPTCP
	}
	return inet.Open(unix.SOCK_STREAM, i)
}

func (s *Socket) build(fd int, early bool, fresh inet.Fresh) error {
	if err := s.beforeBind(fd, fresh); err != nil {
		return err
	}
	if s.State.Connected() {
		return s.connect(fd, early, fresh)
	}
	if s.isBound() {
		if err := inet.Bind(fd, s.Local, s.IPv6, early); err != nil {
			return err
		}
	}
	switch {
	case s.State == Listen:
		return s.open(fd)
	case s.Ended && early:
		return nil // it can be told nothing yet
	case s.Ended:
		return s.end(fd)
	}
	return s.settle(fd)
}

// isBound reports a socket without a connection that has a name. What a failed connect(2) has left of one is none: it
// may try again, from anywhere.
func (s *Socket) isBound() bool {
	h := inet.HistoryOf(s.Options)
	return s.Local.IsValid() && (!h.Has(inet.AddressChosen|inet.PortReleased) || s.Ended && !s.NeverAnswered())
}

// open makes a listener of a bound socket. It can have a program for the group of its port when it is in that, and as long as its
// filter is not locked. listen(2) looks for others at the port once more (inet_csk_listen_start), and its connections may be there
// by now: those in repair mode are not in the way of a socket that has SO_REUSEADDR for that moment.
func (s *Socket) open(fd int) error {
	before := *s
	before.Options = nil
	after := []inet.Option{{Level: unix.SOL_SOCKET, Name: unix.SO_REUSEADDR, Value: encode(0)}}
	for _, o := range s.Options {
		if o.Level == unix.SOL_SOCKET && (o.Name == unix.SO_ATTACH_REUSEPORT_CBPF || o.Name == unix.SO_LOCK_FILTER || o.Name == unix.SO_REUSEADDR) {
			after = append(after, o)
		} else {
			before.Options = append(before.Options, o)
		}
	}
	if err := before.settle(fd); err != nil {
		return err
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return fmt.Errorf("setting SO_REUSEADDR: %w", err)
	}
	if err := s.listen(fd); err != nil {
		return fmt.Errorf("listening: %w", err)
	}
	return inet.TCP.Set(fd, after, nil, inet.AtLast)
}

// Adopt gives the settings of a listener to one that another program has opened at the same address.
func Adopt(fd int, s *Socket) error {
	if err := s.Validate(); err != nil {
		return err
	}
	if s.State != Listen {
		return fmt.Errorf("cannot adopt a socket in the state %v", s.State)
	}
	return errors.Join(
		inet.TCP.Set(fd, s.Options, nil, inet.BeforeConnect), inet.SetHeaders(fd, s.Headers),
		s.set(fd, nil, inet.WhileSilent), s.Buffers.Settle(fd), s.finish(fd, nil), s.listen(fd),
	)
}

// CanBind reports why this host would not let a socket without a connection have
// its local address at present: the address is not the host's, or another socket
// has the port. To find out, the address is taken for a moment. Early, the address
// need not be the host's, as for Restore.
func CanBind(s *Socket, early bool) error {
	if err := s.Validate(); err != nil || !s.isBound() {
		return err
	}
	fd, err := s.socket()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := inet.TCP.Set(fd, s.Options, nil, inet.BeforeBind); err != nil {
		return err
	}
	for i := range s.Options {
		if o := &s.Options[i]; o.Level == unix.SOL_SOCKET && o.Name == unix.SO_REUSEADDR {
			if err := inet.Set(fd, o.Level, o.Name, o.Value); err != nil {
				return err
			}
		}
	}
	return inet.Bind(fd, s.Local, s.IPv6, early)
}

// beforeBind sets what decides about the local address, and lets no other socket be in the
// way of that: by repair mode, which MPTCP does not have.
func (s *Socket) beforeBind(fd int, fresh inet.Fresh) error {
	if err := inet.TCP.Set(fd, s.Options, fresh, inet.BeforeBind|inet.BeforeConnect); err != nil {
		return err
	}
	if err := inet.SetHeaders(fd, s.Headers); err != nil { // which may name the first hop
		return err
	}
	if s.MPTCP {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
			return fmt.Errorf("setting SO_REUSEADDR: %w", err)
		}
	} else if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_ON); err != nil {
		return fmt.Errorf("entering repair mode: %w", err)
	}
	return nil
}

// settle gives a socket without a connection what is left.
func (s *Socket) settle(fd int) error {
	if err := s.set(fd, nil, inet.WhileSilent); err != nil {
		return err
	}
	return s.leaveRepair(fd)
}

// leaveRepair ends repair mode and sets what it has kept from being set.
func (s *Socket) leaveRepair(fd int) error {
	if !s.MPTCP {
		if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR, unix.TCP_REPAIR_OFF_NO_WP); err != nil {
			return fmt.Errorf("leaving repair mode: %w", err)
		}
	}
	if err := s.Buffers.Settle(fd); err != nil {
		return err
	}
	return s.finish(fd, nil)
}

// set sets the options of one time.
func (s *Socket) set(fd int, fresh inet.Fresh, p inet.Phase) error {
	if err := inet.TCP.Set(fd, s.Options, fresh, p); err != nil {
		return err
	}
	return inet.TCP.Set(fd, s.Own, fresh, p)
}

// finish sets what acts at once, the filter before what locks it.
func (s *Socket) finish(fd int, fresh inet.Fresh) error {
	if len(s.Filter) > 0 {
		has, err := inet.ReadFilter(fd, "a socket") // it may be locked already
		if err == nil && !slices.Equal(has, s.Filter) {
			err = s.Filter.Attach(fd)
		}
		if err != nil {
			return fmt.Errorf("attaching the filter: %w", err)
		}
	}
	if s.ReadShut {
		if err := unix.Shutdown(fd, unix.SHUT_RD); err != nil && !errors.Is(err, unix.ENOTCONN) {
			return fmt.Errorf("shutting it down for reading: %w", err)
		}
	}
	return s.set(fd, fresh, inet.AtLast)
}

// connect makes the connection as it was, without a packet.
func (s *Socket) connect(fd int, early bool, fresh inet.Fresh) error {
	local, err := inet.Sockaddr(s.Local, s.IPv6)
	if err != nil {
		return err
	}
	err = inet.Abroad(fd, s.IPv6, early, func() error {
		if err := unix.Bind(fd, local); err != nil {
			return fmt.Errorf("binding to %v: %w", s.Local, err)
		}
		return s.establish(fd, false)
	})
	if err == nil {
		err = setBuffers(fd, s)
	}
	if err != nil {
		return err
	}
	return s.equip(fd, early, fresh)
}

// equip gives an established one its parts, after setBuffers.
func (s *Socket) equip(fd int, early bool, fresh inet.Fresh) error {
	if err := inet.Set(fd, unix.SOL_TCP, unix.TCP_REPAIR_OPTIONS, s.Negotiated.encode()); err != nil {
		return fmt.Errorf("setting TCP_REPAIR_OPTIONS: %w", err)
	}
	if err := s.set(fd, fresh, inet.WhileSilent); err != nil {
		return err
	}
	if s.inFlight() {
		if err := setPriority(fd, Mute); err != nil {
			return err
		}
	}
	if len(s.Receive.Data) > 0 || len(s.Send.Data) > s.Unsent {
		if err := fill(fd, receiveQueue, s.Receive.Data[:s.beforeUrgent()]); err != nil {
			return fmt.Errorf("filling the receive queue: %w", err)
		}
		if err := fill(fd, sendQueue, s.Send.Data[:len(s.Send.Data)-s.Unsent]); err != nil {
			return fmt.Errorf("filling the send queue: %w", err)
		}
	}
	if early && s.hears() {
		return nil // as above
	}
	return s.reach(fd)
}

// inFlight reports a connection that may have sent what is not acknowledged. The kernel sends that again after a second, in
// repair mode, too (tcp_retransmit_timer, net/ipv4/tcp_timer.c).
func (s *Socket) inFlight() bool { return int(s.Send.bytes()) > s.Unsent || s.State == FinWait1 }

// establish makes it of a bound socket. primed says that prime has been called.
func (s *Socket) establish(fd int, primed bool) error {
	// The times at which data was sent are numbered from where the connection was when the program asked for that
	// (sock_set_timestamping, net/core/sock.c), and the socket keeps this for its next one.
	var base uint32
	if decode(inet.Value(s.Options, unix.SOL_SOCKET, inet.StampBase), &base) {
		if err := s.establishAt(fd, base, primed); err != nil {
			return err
		}
		primed = false
		if err := errors.Join(inet.SetInt(fd, unix.SOL_SOCKET, unix.SO_TIMESTAMPING, unix.SOF_TIMESTAMPING_OPT_ID), disconnect(fd)); err != nil {
			return fmt.Errorf("setting SOF_TIMESTAMPING_OPT_ID: %w", err)
		}
	}
	return s.establishAt(fd, s.Send.Seq, primed)
}

// prime does the part of establishAt that needs no sequence number.
func (s *Socket) prime(fd int) error {
	// The size of segments is worked out by connect, and not again before the
	// path's MTU changes (tcp_connect_init, tcp_current_mss).
	if err := inet.SetInt(fd, unix.SOL_TCP, unix.TCP_MAXSEG, min(max(s.Negotiated.MSS, minUserMSS), maxUserMSS)); err != nil {
		return fmt.Errorf("setting TCP_MAXSEG: %w", err)
	}
	if err := inet.SetInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, receiveQueue); err != nil {
		return fmt.Errorf("setting TCP_REPAIR_QUEUE: %w", err)
	}
	return nil
}

// establishAt has it send from a sequence number on.
func (s *Socket) establishAt(fd int, seq uint32, primed bool) error {
	if !primed {
		if err := s.prime(fd); err != nil {
			return err
		}
	}
	err := inet.SetInt(fd, unix.SOL_TCP, unix.TCP_QUEUE_SEQ, s.Receive.Seq)
	if err == nil {
		err = inet.SetInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, sendQueue)
	}
	if err == nil {
		err = inet.SetInt(fd, unix.SOL_TCP, unix.TCP_QUEUE_SEQ, seq)
	}
	if err != nil {
		return fmt.Errorf("setting TCP_QUEUE_SEQ: %w", err)
	}
	remote, err := inet.Sockaddr(s.Remote, s.IPv6)
	if err != nil {
		return err
	}
	if err := inet.Dial(fd, remote, s.Options); errors.Is(err, unix.EADDRNOTAVAIL) {
		return fmt.Errorf("%w: %w", ErrConnected, err)
	} else if err != nil {
		return fmt.Errorf("connecting: %w", err)
	}
	if err := inet.SetInt(fd, unix.SOL_TCP, unix.TCP_MAXSEG, 0); err != nil {
		return fmt.Errorf("setting TCP_MAXSEG: %w", err)
	}
	return SetClock(fd, s.Timestamp) // after connect, which chooses the clock's unit by the route
}

// SetClock lets the timestamps of a connection in repair mode go on from one.
//
// Since Linux 6.7 an odd value selects microseconds, but an older source reports odd milliseconds too. The
// value therefore stays odd only if the socket counts microseconds already.
func SetClock(fd int, timestamp uint32) error {
	if timestamp&1 != 0 {
		present, err := inet.GetInt(fd, unix.SOL_TCP, unix.TCP_TIMESTAMP)
		if err != nil {
			return fmt.Errorf("reading TCP_TIMESTAMP: %w", err)
		}
		timestamp += ^present & 1
	}
	if err := inet.SetInt(fd, unix.SOL_TCP, unix.TCP_TIMESTAMP, timestamp); err != nil {
		return fmt.Errorf("setting TCP_TIMESTAMP: %w", err)
	}
	return nil
}

// Arrive goes on with a socket that was restored early, when its local address is the
// host's: before Activate. What it needs of s is in its Rest. It may be repeated. A connection
// that it fails for is reset, and so not left in repair mode, in which its program could forge others.
func Arrive(fd int, s *Socket) (err error) {
	switch {
	case s.Ended:
		err = s.endLate(fd)
	case s.hears():
		err = s.arrive(fd)
	}
	if err != nil {
		return errors.Join(err, Reset(fd))
	}
	return nil
}

func (s *Socket) arrive(fd int) error {
	on, err := unix.GetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR)
	if err != nil || on == 0 { // Activate has come by
		return err
	}
	i, err := readInfo(fd)
	if err != nil {
		return err
	}
	if i.state == Established {
		return s.reach(fd)
	}
	if i.state != s.State && !s.FINUnsent { // half way: what was done does nothing when it is done again
		if err := s.close(fd); err != nil {
			return err
		}
	}
	return errors.Join(s.reached(fd), s.restoreWindow(fd)) // the second may be what was not done
}

// hears reports a socket that segments of the peer make what it is, which are sent again.
func (s *Socket) hears() bool {
	return s.Urgent != 0 || s.State == CloseWait || s.State == LastAck || s.State == FinWait2 || s.State == Closing
}

// reach brings a connection from where it is established to where it was.
func (s *Socket) reach(fd int) error {
	if err := s.fillUrgent(fd); err != nil {
		return fmt.Errorf("restoring urgent data to the receive queue: %w", err)
	}
	if s.State == Established { // it is there
		return s.restoreWindow(fd)
	}
	if err := s.close(fd); err != nil {
		return err
	}
	if err := s.reached(fd); err != nil {
		return err
	}
	return s.restoreWindow(fd) // which may begin behind the peer's FIN, and is refused before that has come (tcp_repair_set_window)
}

// The smallest and the largest TCP_MAXSEG, in bytes (TCP_MIN_MSS, MAX_TCP_WINDOW, include/net/tcp.h). Peers can ask for less.
const (
	minUserMSS = 88
	maxUserMSS = 32767
)

// Options of TCP_REPAIR_OPTIONS are pairs of a TCP option's kind and a value.
const (
	optionMSS        = 2
	optionWScale     = 3
	optionSACK       = 4
	optionTimestamps = 8
)

func (n *Negotiated) encode() []byte {
	b := encode(optionMSS, n.MSS)
	if n.Scaled {
		b = append(b, encode(optionWScale, uint32(n.SendScale)|uint32(n.ReceiveScale)<<16)...)
	}
	if n.SACK {
		b = append(b, encode(optionSACK, 0)...)
	}
	if n.Timestamps {
		b = append(b, encode(optionTimestamps, 0)...)
	}
	return b
}

// fill writes data into a queue of a socket in repair mode.
func fill(fd, queue int, data []byte) error {
	if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, queue); err != nil {
		return err
	}
	return write(fd, data)
}

// write writes all of data to a socket that has room for it. Large pieces may
// want more contiguous memory than there is.
func write(fd int, data []byte) error {
	const smallest = 4096
	piece := len(data)
	for len(data) > 0 {
		n, err := unix.SendmsgN(fd, data[:min(piece, len(data))], nil, nil, unix.MSG_NOSIGNAL|unix.MSG_DONTWAIT)
		switch {
		case errors.Is(err, unix.EINTR):
		case (errors.Is(err, unix.ENOMEM) || errors.Is(err, unix.ENOBUFS)) && piece > smallest:
			piece /= 2
		case err != nil:
			return err
		}
		data = data[max(n, 0):]
	}
	return nil
}

// close brings a connection that is established from there to where it was: by
// our FIN, which is not sent, and by the peer's segments, which are sent again
// in its name.
func (s *Socket) close(fd int) error {
	// What is put into this queue, our FIN too, counts as sent and is not (tcp_write_xmit).
	if err := unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_REPAIR_QUEUE, sendQueue); err != nil {
		return fmt.Errorf("setting TCP_REPAIR_QUEUE: %w", err)
	}
	const fin = 1 // counts as a byte
	ours := func() error {
		if s.FINUnsent {
			return nil
		}
		return unix.Shutdown(fd, unix.SHUT_WR)
	}
	switch s.State {
	case CloseWait:
		return s.inject(flagFIN, s.Receive.end(), s.Send.Seq)
	case LastAck:
		return errors.Join(s.inject(flagFIN, s.Receive.end(), s.Send.Seq), ours())
	case FinWait1:
		return ours()
	case FinWait2:
		return errors.Join(ours(), s.inject(0, s.Receive.end(), s.Send.end()+fin))
	case Closing:
		return errors.Join(ours(), s.inject(flagFIN, s.Receive.end(), s.Send.Seq))
	}
	return nil
}

// reached makes sure that the socket is where it should be. Our FIN that was not
// sent yet follows in Activate.
func (s *Socket) reached(fd int) error {
	wanted := s.State
	switch {
	case s.FINUnsent && wanted == FinWait1:
		wanted = Established
	case s.FINUnsent && wanted == LastAck:
		wanted = CloseWait
	}
	for begun := time.Now(); ; <-time.After(reachPause) {
		i, err := readInfo(fd)
		if err != nil || i.state == wanted {
			return err
		}
		if time.Since(begun) > reachTakes {
			return fmt.Errorf("the socket is in state %v, expected %v", i.state, wanted)
		}
	}
}

// reachTakes bounds how long the kernel may take with a segment that was sent in the peer's name: it is there at
// once, unless the processor has so much to do with others that it leaves this to a thread (ksoftirqd).
const (
	reachTakes = time.Second
	reachPause = 100 * time.Microsecond
)

// setBuffers makes room for the queues. The kernel counts its own overhead too,
// which depends on how the data lies: a restored queue can need more than the
// original did.
func setBuffers(fd int, s *Socket) error {
	send, receive := s.room()
	return inet.Buffers{Send: send, Receive: receive}.Force(fd)
}

// room is how large they are then, in bytes.
func (s *Socket) room() (send, receive uint32) {
	return max(s.Buffers.Send, overhead*s.Send.bytes()), max(s.Buffers.Receive, overhead*s.Receive.bytes())
}

// overhead is how many bytes of buffer one of data takes at most.
const overhead = 4
