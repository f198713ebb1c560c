package udp

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// Restore makes a socket of what Look has read on another host, but for its queue. The local
// address must be the host's own by now; early, it may become that later.
// The descriptor is non-blocking and closed by exec. The caller needs CAP_NET_ADMIN and
// CAP_NET_RAW. On an error nothing is left.
func Restore(s *Socket, early bool) (fd int, err error) {
	if err := s.Validate(); err != nil {
		return -1, err
	}
	if fd, err = s.socket(); err != nil {
		return -1, err
	}
	if err := s.build(fd, early); err != nil {
		return -1, errors.Join(fmt.Errorf("restoring the UDP socket at %v: %w", s.Local, err), unix.Close(fd))
	}
	return fd, nil
}

// Adopt is Restore for a socket that another program has bound to the same address.
func Adopt(fd int, s *Socket, early bool) error {
	if err := s.Validate(); err != nil {
		return err
	}
	return s.configure(fd, early)
}

// CanBind reports why this host would not let a socket have its local address at present:
// the address is not the host's, or another socket has the port. To find out, the address
// is taken for a moment. Early, the address need not be the host's, as for Restore.
func CanBind(s *Socket, early bool) error {
	if err := s.Validate(); err != nil {
		return err
	}
	fd, err := s.socket()
	if err != nil {
		return err
	}
	return errors.Join(s.bind(fd, early), unix.Close(fd))
}

func (s *Socket) socket() (int, error) {
	return inet.Open(unix.SOCK_DGRAM, inet.Identity{IPv6: s.IPv6, Protocol: unix.IPPROTO_UDP, UID: s.UID, GID: s.GID})
}

// bind gives it its local address.
func (s *Socket) bind(fd int, early bool) error {
	if err := inet.UDP.Set(fd, s.Options, nil, inet.BeforeBind); err != nil || !s.Local.IsValid() {
		return err
	}
	return inet.Bind(fd, s.Local, s.IPv6, early)
}

func (s *Socket) build(fd int, early bool) error {
	if err := s.bind(fd, early); err != nil {
		return err
	}
	return s.configure(fd, early)
}

// configure gives a bound socket its other state.
func (s *Socket) configure(fd int, early bool) error {
	if err := inet.UDP.Set(fd, s.Options, nil, inet.BeforeConnect|inet.WhileSilent); err != nil {
		return err
	}
	if err := inet.SetHeaders(fd, s.Headers); err != nil {
		return err
	}
	if err := s.Devices.Set(fd, s.IPv6); err != nil {
		return err
	}
	for i := range s.Memberships {
		if err := s.Memberships[i].Join(fd); err != nil {
			return err
		}
	}
	if err := inet.Connect(fd, s.Remote, s.IPv6, early, s.Options); err != nil {
		return err
	}
	if err := s.Buffers.Settle(fd); err != nil {
		return err
	}
	if len(s.Filter) > 0 {
		if err := s.Filter.Attach(fd); err != nil {
			return fmt.Errorf("attaching the filter: %w", err)
		}
	}
	if err := inet.UDP.Set(fd, s.Options, nil, inet.AtLast); err != nil {
		return err
	}
	if s.Unfinished != nil {
		return nil // Begin ends it
	}
	return s.Shutdown.Apply(fd)
}

// Begin has a restored socket hold back what was not finished, when its address is the host's and
// before its program runs. It may be repeated.
func (s *Socket) Begin(fd int) error {
	if s.Unfinished == nil {
		return nil
	}
	begun, err := inet.Unsent(fd)
	if err == nil && begun == 0 {
		// In one piece it can take more memory than it did in several.
		if err = (inet.Buffers{Send: 1 << 20, Receive: s.Buffers.Receive}).Force(fd); err == nil {
			err = s.Unfinished.send(fd, s.IPv6)
		}
	}
	if err != nil {
		err = fmt.Errorf("restoring the corked datagram from %v to %v: %w", s.Local, s.Unfinished.To, err)
	}
	return errors.Join(err, s.Buffers.Settle(fd), s.Shutdown.Apply(fd))
}

// send sends it from where it was to come from or, if that is no address of this host, from where
// this host would answer.
func (u *Unfinished) send(fd int, ipv6 bool) error {
	to, err := inet.Sockaddr(u.To, ipv6)
	if err != nil {
		return err
	}
	number := func(n int) []byte { return binary.NativeEndian.AppendUint32(nil, uint32(n)) }
	level, hops, class, source := unix.SOL_IP, unix.IP_TTL, unix.IP_TOS, unix.IP_PKTINFO
	from := slices.Concat(number(0), u.From.AsSlice(), number(0)) // struct in_pktinfo
	if u.From.Is6() {
		level, hops, class, source = unix.SOL_IPV6, unix.IPV6_HOPLIMIT, unix.IPV6_TCLASS, unix.IPV6_PKTINFO
		from = slices.Concat(u.From.AsSlice(), number(0)) // struct in6_pktinfo
	}
	set := slices.Concat(
		controlMessage(unix.SOL_SOCKET, unix.SO_MARK, number(int(u.Mark))),
		controlMessage(unix.SOL_UDP, unix.UDP_SEGMENT, binary.NativeEndian.AppendUint16(nil, u.Segment)))
	if u.Hops != 0 {
		set = append(set, controlMessage(level, hops, number(int(u.Hops)))...)
	}
	if u.Class >= 0 {
		set = append(set, controlMessage(level, class, number(int(u.Class)))...)
	}
	const flags = unix.MSG_MORE | unix.MSG_DONTWAIT
	if err := unix.Sendmsg(fd, u.Data, slices.Concat(set, controlMessage(level, source, from)), to, flags); err == nil {
		return nil
	}
	return unix.Sendmsg(fd, u.Data, set, to, flags)
}

// controlMessage is a struct cmsghdr with its data (cmsg(3)).
func controlMessage(level, kind int, data []byte) []byte {
	b := make([]byte, unix.CmsgSpace(len(data)))
	binary.NativeEndian.PutUint64(b, uint64(unix.CmsgLen(len(data))))
	binary.NativeEndian.PutUint32(b[8:], uint32(level))
	binary.NativeEndian.PutUint32(b[12:], uint32(kind))
	copy(b[unix.SizeofCmsghdr:], data)
	return b
}
