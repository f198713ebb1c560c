package nfnetlink

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// A Message is one request or answer.
type Message struct {
	Type       uint16 // subsystem<<8 | operation
	Flags      uint16 // NLM_F_*, apart from NLM_F_REQUEST
	Family     uint8
	Resource   uint16
	Attributes []byte
}

// nfgenmsgBytes is the size of struct nfgenmsg (include/uapi/linux/netfilter/nfnetlink.h).
const nfgenmsgBytes = 4

func (m *Message) appendTo(b []byte) []byte {
	b = binary.NativeEndian.AppendUint32(b, uint32(unix.SizeofNlMsghdr+nfgenmsgBytes+len(m.Attributes)))
	b = binary.NativeEndian.AppendUint16(b, m.Type)
	b = binary.NativeEndian.AppendUint16(b, m.Flags|unix.NLM_F_REQUEST)
	b = binary.NativeEndian.AppendUint64(b, 0) // sequence number and port ID
	b = binary.BigEndian.AppendUint16(append(b, m.Family, unix.NFNETLINK_V0), m.Resource)
	return append(b, m.Attributes...)
}

// Netlink converts a message for the decoders of other libraries.
func (m *Message) Netlink() netlink.Message {
	return netlink.Message{Header: netlink.Header{Type: netlink.HeaderType(m.Type)}, Data: m.appendTo(nil)[unix.SizeofNlMsghdr:]}
}

// Encode encodes attributes in netfilter's byte order.
func Encode(attributes func(*netlink.AttributeEncoder)) ([]byte, error) {
	e := netlink.NewAttributeEncoder()
	e.ByteOrder = binary.BigEndian
	attributes(e)
	return e.Encode()
}

// Nest adds a nested attribute.
func Nest(e *netlink.AttributeEncoder, kind uint16, attributes func(*netlink.AttributeEncoder)) {
	e.Nested(kind, func(e *netlink.AttributeEncoder) error {
		attributes(e)
		return nil
	})
}

// A Socket belongs to the network namespace of the thread that opened it.
type Socket struct {
	fd     int
	buffer [32 << 10]byte // the largest datagram of a dump
}

// Open opens a socket.
func Open() (*Socket, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_NETFILTER)
	if err != nil {
		return nil, fmt.Errorf("opening a netfilter socket: %w", err)
	}
	if err := unix.SetsockoptInt(fd, unix.SOL_NETLINK, unix.NETLINK_CAP_ACK, 1); err != nil {
		return nil, errors.Join(fmt.Errorf("setting NETLINK_CAP_ACK: %w", err), unix.Close(fd))
	}
	return &Socket{fd: fd}, nil
}

// Close closes the socket.
func (s *Socket) Close() error { return unix.Close(s.fd) }

// Do sends the requests and returns all answers. The error is that of the first
// request that failed with an errno other than the tolerated ones.
func (s *Socket) Do(requests []Message, tolerated ...unix.Errno) ([]Message, error) {
	var data []byte
	for i := range requests {
		data = requests[i].appendTo(data)
	}
	kernel := &unix.SockaddrNetlink{Family: unix.AF_NETLINK}
	err := unix.Sendto(s.fd, data, 0, kernel)
	if errors.Is(err, unix.EMSGSIZE) {
		if err = unix.SetsockoptInt(s.fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, len(data)); err == nil {
			err = unix.Sendto(s.fd, data, 0, kernel)
		}
	}
	if err != nil {
		return nil, err
	}
	return s.drain(tolerated)
}

// ErrInterrupted means that the objects changed while they were being listed.
var ErrInterrupted = errors.New("the list changed while it was read")

// drain empties the socket even after a failure, so that it can be used again.
func (s *Socket) drain(tolerated []unix.Errno) (answers []Message, failed error) {
	var incomplete error
	for {
		n, err := unix.Read(s.fd, s.buffer[:])
		switch {
		case errors.Is(err, unix.EAGAIN) && failed != nil:
			return nil, failed
		case errors.Is(err, unix.EAGAIN):
			return answers, incomplete
		case errors.Is(err, unix.ENOBUFS): // the first failures are still queued
			incomplete = err
			continue
		case err != nil:
			return nil, err
		}
		messages, err := syscall.ParseNetlinkMessage(s.buffer[:n])
		if err != nil {
			incomplete = err
		}
		for _, m := range messages {
			if m.Header.Flags&unix.NLM_F_DUMP_INTR != 0 {
				incomplete = ErrInterrupted
			}
			switch {
			case len(m.Data) < nfgenmsgBytes:
			case m.Header.Type == unix.NLMSG_ERROR, m.Header.Type == unix.NLMSG_DONE:
				code := -int32(binary.NativeEndian.Uint32(m.Data))
				if code > 0 && failed == nil && !slices.Contains(tolerated, unix.Errno(code)) {
					failed = unix.Errno(code)
				}
			default:
				answers = append(answers, Message{Type: m.Header.Type, Family: m.Data[0], Attributes: slices.Clone(m.Data[nfgenmsgBytes:])})
			}
		}
	}
}
