package tcprepair

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// State is a state of RFC 9293, numbered as the kernel does
// (include/net/tcp_states.h).
type State uint8

// The states in which a socket can be moved. A connection in TIME-WAIT has no descriptor, and in SYN-SENT and
// SYN-RECEIVED none stays for long.
const (
	Established State = 1
	FinWait1    State = 4
	FinWait2    State = 5
	Closed      State = 7
	CloseWait   State = 8
	LastAck     State = 9
	Listen      State = 10
	Closing     State = 11

	synSent     State = 2
	synReceived State = 3
)

var stateNames = map[State]string{
	Established: "ESTABLISHED", FinWait1: "FIN-WAIT-1", FinWait2: "FIN-WAIT-2", Closed: "CLOSED",
	CloseWait: "CLOSE-WAIT", LastAck: "LAST-ACK", Listen: "LISTEN", Closing: "CLOSING",
}

func (s State) String() string {
	if name, ok := stateNames[s]; ok {
		return name
	}
	return fmt.Sprintf("state %d", uint8(s))
}

// Connected reports a state that has a peer.
func (s State) Connected() bool { return s != Closed && s != Listen }

// receivedFIN: the peer will send no more.
func (s State) receivedFIN() bool { return s == CloseWait || s == LastAck || s == Closing }

// Shut reports a state in which the program will send no more.
func (s State) Shut() bool { return s == FinWait1 || s == FinWait2 || s == LastAck || s == Closing }

// A Socket is a TCP socket without a host. It is plain data, of which most is zero and not written: there can be
// thousands.
type Socket struct {
	State State          `cbor:"1,keyasint,omitzero" json:",omitzero"`
	IPv6  bool           `cbor:"2,keyasint,omitzero" json:",omitzero"` // of the address family AF_INET6; its addresses may be IPv4 ones all the same
	MPTCP bool           `cbor:"3,keyasint,omitzero" json:",omitzero"` // without a connection, and would make or take multipath ones, as the listeners of Go programs
	Local netip.AddrPort `cbor:"4,keyasint,omitzero" json:",omitzero"` // not valid: not bound

	// Of who made it, or was given it: sockets of one user may share a port (SO_REUSEPORT).
	UID uint32 `cbor:"5,keyasint,omitzero" json:",omitzero"`
	GID uint32 `cbor:"6,keyasint,omitzero" json:",omitzero"`

	Backlog int `cbor:"7,keyasint,omitzero" json:",omitzero"` // of a listener

	// Of a socket that is closed. One that never had a connection has neither.
	Ended  bool `cbor:"8,keyasint,omitzero" json:",omitzero"` // it had one: what is in Receive can be read, then comes the end
	Failed bool `cbor:"9,keyasint,omitzero" json:",omitzero"` // there is an error to be told first (Failure)

	// Connecting is the peer that has not answered a closed socket's SYN yet (see [LookConnecting]).
	Connecting netip.AddrPort `cbor:"28,keyasint,omitzero" json:",omitzero"`

	// Of a connection.
	Remote     netip.AddrPort `cbor:"10,keyasint,omitzero" json:",omitzero"`
	Receive    Queue          `cbor:"11,keyasint,omitzero" json:",omitzero"`
	Send       Queue          `cbor:"12,keyasint,omitzero" json:",omitzero"`
	Unsent     int            `cbor:"13,keyasint,omitzero" json:",omitzero"` // how many bytes at the end of Send were never sent
	FINUnsent  bool           `cbor:"14,keyasint,omitzero" json:",omitzero"`
	Urgent     uint32         `cbor:"15,keyasint,omitzero" json:",omitzero"` // this byte of Receive, counted from 1, is urgent data that the program has not passed; 0: none is
	UrgentRead bool           `cbor:"16,keyasint,omitzero" json:",omitzero"` // the program has read it all the same (MSG_OOB)
	Window     Window         `cbor:"17,keyasint,omitzero" json:",omitzero"`
	Negotiated Negotiated     `cbor:"18,keyasint,omitzero" json:",omitzero"`
	Timestamp  uint32         `cbor:"19,keyasint,omitzero" json:",omitzero"` // of this end, by the kernel's clock and the connection's offset

	// The program has shut it down for reading (SHUT_RD of shutdown(2)), in a state that does not say so.
	ReadShut bool `cbor:"27,keyasint,omitzero" json:",omitzero"`

	// Of what Settled returns.
	Told bool `cbor:"20,keyasint,omitzero" json:",omitzero"`

	Buffers inet.Buffers  `cbor:"21,keyasint,omitzero" json:",omitzero"`
	Options []inet.Option `cbor:"22,keyasint,omitzero" json:",omitzero"` // may be another socket's, too: not to be written to
	Own     []inet.Option `cbor:"23,keyasint,omitzero" json:",omitzero"` // those of a Glance that no other connection has
	Filter  inet.Filter   `cbor:"24,keyasint,omitzero" json:",omitzero"` // SO_ATTACH_FILTER
	Headers []inet.Option `cbor:"26,keyasint,omitzero" json:",omitzero"` // parts of all packets (IP_OPTIONS, IPV6_RTHDR, ...)
}

// A Queue is data in order. Seq is the sequence number of the first byte. Of what Rest
// returns, Skipped bytes are left out before the data.
type Queue struct {
	_       struct{} `cbor:",toarray"` // there are many
	Seq     uint32
	Skipped uint32
	Data    []byte
}

// end is the sequence number behind the data.
func (q *Queue) end() uint32 { return q.Seq + q.bytes() }

func (q *Queue) bytes() uint32 { return q.Skipped + uint32(len(q.Data)) }

// Rest is what of a connection Resume, Arrive and Activate need to know: without what
// Restore has set for good.
func (s *Socket) Rest() *Socket {
	rest := *s
	rest.Headers = nil
	if s.Ended { // that may all happen in Arrive
		return &rest
	}
	if !s.hears() { // it has them already
		rest.Negotiated = Negotiated{}
	}
	rest.Options, rest.Own = inet.TCP.Of(s.Options, inet.AtLast), inet.TCP.Of(s.Own, inet.AtLast)
	rest.InheritKey(s)
	there := s.beforeUrgent()
	rest.Receive = Queue{Seq: s.Receive.Seq, Skipped: uint32(there), Data: s.Receive.Data[there:]}
	sent := len(s.Send.Data) - s.Unsent
	rest.Send = Queue{Seq: s.Send.Seq, Skipped: uint32(sent), Data: s.Send.Data[sent:]}
	return &rest
}

// InheritKey gives a connection the key that another socket, as its listener, has for its peer (TCP-MD5), if there is one.
func (s *Socket) InheritKey(from *Socket) {
	if key, _ := inet.Key(from.Options, s.Remote.Addr()); key != nil {
		s.Options = append(key, s.Options...)
	}
}

// Settled is what of a connection Activate needs to know when Settle has been called for it and its peer
// knows that all has come that has: there is no need to say hello. Otherwise it is nil.
func (s *Socket) Settled() *Socket {
	if s.Window.ReceiveWindowT != s.Receive.Seq {
		return nil
	}
	rest := s.Rest()
	rest.Told, rest.Own = true, nil
	rest.Options = slices.DeleteFunc(rest.Options, func(o inet.Option) bool { return !isLate(&o) })
	return rest
}

// isLate reports what a connection cannot have in repair mode: that has a value of its own of one, and the other
// sends something.
func isLate(o *inet.Option) bool {
	return o.Level == unix.SOL_SOCKET && (o.Name == unix.SO_REUSEADDR || o.Name == unix.SO_KEEPALIVE)
}

// beforeUrgent is how much of the receive queue can be put there as it is: all, but for an urgent byte and what
// follows it.
func (s *Socket) beforeUrgent() int {
	if s.Urgent == 0 {
		return len(s.Receive.Data)
	}
	return int(s.Urgent-s.Receive.Skipped) - 1
}

// Undo is what of a socket Resume needs to know.
func (s *Socket) Undo() *Socket {
	undo := &Socket{State: s.State, Ended: s.Ended, Local: s.Local, Remote: s.Remote}
	for _, o := range s.Options {
		// Repair mode has a value of its own of one, and to read the queue changes the others.
		if o.Level == unix.SOL_SOCKET && (o.Name == unix.SO_REUSEADDR || o.Name == unix.SO_PEEK_OFF || o.Name == unix.SO_OOBINLINE) {
			undo.Options = append(undo.Options, o)
		}
	}
	return undo
}

// Window is struct tcp_repair_window.
type Window struct {
	_              struct{} `cbor:",toarray"` // there are many
	SendWL1        uint32   // segment that brought the last update
	SendWindow     uint32
	MaxWindow      uint32
	ReceiveWindow  uint32
	ReceiveWindowT uint32 // rcv_wup: acknowledged when the window was last advertised
}

// Negotiated is what the two ends agreed on in their SYNs.
type Negotiated struct {
	_            struct{} `cbor:",toarray"` // there are many
	MSS          uint32
	Scaled       bool
	SendScale    uint8
	ReceiveScale uint8
	SACK         bool
	Timestamps   bool
}

// maxQueue bounds what a queue may hold: no kernel allows windows beyond 1 GiB
// (RFC 7323, 2.3).
const maxQueue = 1 << 30

// ErrInvalid says that a Socket cannot have come from Dump.
var ErrInvalid = errors.New("invalid socket state")

// Validate checks a Socket from elsewhere before anything is made of it.
func (s *Socket) Validate() error {
	if _, ok := stateNames[s.State]; !ok {
		return fmt.Errorf("%w: %v", ErrInvalid, s.State)
	}
	if err := s.validateAddresses(); err != nil {
		return err
	}
	if err := s.validateOptions(); err != nil {
		return err
	}
	if len(s.Filter) > unix.BPF_MAXINSNS {
		return fmt.Errorf("%w: a filter of %d instructions", ErrInvalid, len(s.Filter))
	}
	if s.Backlog < 0 || s.Backlog > 0 && s.State != Listen {
		return fmt.Errorf("%w: backlog %d in %v", ErrInvalid, s.Backlog, s.State)
	}
	switch ended := s.Ended || s.Failed; {
	case s.MPTCP && (ended || s.State.Connected()):
		return fmt.Errorf("%w: MPTCP in %v", ErrInvalid, s.State)
	case ended && (s.State != Closed || !s.Local.IsValid()):
		return fmt.Errorf("%w: a terminated connection in state %v at %v", ErrInvalid, s.State, s.Local)
	case len(s.Receive.Data) > 0 && !ended && !s.State.Connected(),
		(len(s.Send.Data) > 0 || s.FINUnsent) && !s.State.Connected():
		return fmt.Errorf("%w: data in %v", ErrInvalid, s.State)
	case s.Receive.Skipped != 0 || s.Send.Skipped != 0:
		return fmt.Errorf("%w: the start of a queue is missing", ErrInvalid)
	case uint64(s.Urgent) > uint64(len(s.Receive.Data)), s.Urgent == 0 && s.UrgentRead:
		return fmt.Errorf("%w: urgent byte %d of %d", ErrInvalid, s.Urgent, len(s.Receive.Data))
	case s.Unsent < 0 || s.Unsent > len(s.Send.Data):
		return fmt.Errorf("%w: %d of %d bytes unsent", ErrInvalid, s.Unsent, len(s.Send.Data))
	case !s.State.Connected():
		return nil
	case len(s.Receive.Data) > maxQueue, len(s.Send.Data) > maxQueue:
		return fmt.Errorf("%w: queues of %d and %d bytes", ErrInvalid, len(s.Receive.Data), len(s.Send.Data))
	case s.FINUnsent && s.State != FinWait1 && s.State != LastAck:
		return fmt.Errorf("%w: an unsent FIN in state %v", ErrInvalid, s.State)
	case s.Unsent > 0 && s.State.Shut() && !s.FINUnsent:
		return fmt.Errorf("%w: FIN sent ahead of %d unsent bytes", ErrInvalid, s.Unsent)
	case s.State == FinWait2 && len(s.Send.Data) > 0:
		return fmt.Errorf("%w: data in %v", ErrInvalid, s.State)
	case s.Negotiated.SendScale > maxScale || s.Negotiated.ReceiveScale > maxScale:
		return fmt.Errorf("%w: window scales %d and %d", ErrInvalid, s.Negotiated.SendScale, s.Negotiated.ReceiveScale)
	case s.Negotiated.MSS == 0 || s.Negotiated.MSS > maxMSS:
		return fmt.Errorf("%w: MSS of %d bytes", ErrInvalid, s.Negotiated.MSS)
	}
	return nil
}

// Bounds of RFC 7323 (2.3) and of the field.
const (
	maxScale = 14
	maxMSS   = 1<<16 - 1
)

func (s *Socket) validateOptions() error {
	for _, options := range [][]inet.Option{s.Options, s.Own} {
		for i := range options {
			if err := inet.TCP.Validate(&options[i]); err != nil {
				return fmt.Errorf("%w: %w", ErrInvalid, err)
			}
		}
	}
	if err := inet.ValidateHeaders(s.Headers); err != nil {
		return fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return nil
}

func (s *Socket) validateAddresses() error {
	for _, a := range []netip.AddrPort{s.Local, s.Remote, s.Connecting} {
		if !a.Addr().IsValid() {
			continue
		}
		if a.Addr().Is4() == s.IPv6 {
			return fmt.Errorf("%w: address %v", ErrInvalid, a)
		}
	}
	switch connected := s.State.Connected(); {
	case (connected || s.State == Listen) && !s.Local.IsValid():
		return fmt.Errorf("%w: %v without a local address", ErrInvalid, s.State)
	case s.Connecting.IsValid() && (s.State != Closed || s.Ended || s.Failed || s.MPTCP):
		return fmt.Errorf("%w: %v and connecting to %v", ErrInvalid, s.State, s.Connecting)
	case connected != s.Remote.IsValid():
		return fmt.Errorf("%w: %v with the peer %v", ErrInvalid, s.State, s.Remote)
	case connected && (s.Local.Port() == 0 || s.Remote.Port() == 0 || s.mapped() != s.Remote.Addr().Is4In6()):
		return fmt.Errorf("%w: connection between %v and %v", ErrInvalid, s.Local, s.Remote)
	}
	return nil
}

// mapped reports an IPv6 socket that talks IPv4.
func (s *Socket) mapped() bool { return s.Local.Addr().Is4In6() }
