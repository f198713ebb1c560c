package tcprepair

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A connection can be restored in two steps. Prepare needs only what a connection keeps for its
// lifetime, so it can run long before the final state is known. Connect adds the rest.

// Prepare returns a socket in repair mode that has the connection's local address, which need not be the host's.
// Nothing is sent to it or by it. It is non-blocking and closed by exec.
func (r *Restorer) Prepare(s *Socket) (fd int, err error) {
	if !s.State.Connected() || s.MPTCP {
		return -1, fmt.Errorf("cannot prepare a socket in the state %v", s.State)
	}
	local, err := inet.Sockaddr(s.Local, s.IPv6)
	if err = errors.Join(err, s.validateAddresses(), s.validateOptions()); err != nil {
		return -1, err
	}
	if fd, err = s.socket(); err != nil {
		return -1, err
	}
	err = s.beforeBind(fd, r.fresh(s).unbound)
	if err == nil {
		err = inet.SetTransparent(fd, s.IPv6, 1)
	}
	if err == nil {
		err = unix.Bind(fd, local)
	}
	if err == nil {
		err = errors.Join(s.prime(fd), setBuffers(fd, s))
	}
	if err != nil {
		return -1, errors.Join(fmt.Errorf("preparing a socket for %v: %w", s.Local, err), unix.Close(fd))
	}
	return fd, nil
}

// FitsPrepared reports whether the result of Prepare for another socket can become this connection.
func (s *Socket) FitsPrepared(other *Socket) bool {
	return s.State.Connected() && !s.MPTCP && s.Local == other.Local && s.IPv6 == other.IPv6 && s.UID == other.UID && s.GID == other.GID &&
		samePrepared(s.Options, other.Options) && inet.SameOptions(s.Headers, other.Headers)
}

// samePrepared compares the options that Prepare sets. Connect sets the others, some of which change with the traffic.
func samePrepared(a, b []inet.Option) bool {
	for {
		if a, b = nextPrepared(a), nextPrepared(b); len(a) == 0 || len(b) == 0 {
			return len(a) == len(b)
		}
		if !inet.SameOptions(a[:1], b[:1]) {
			return false
		}
		a, b = a[1:], b[1:]
	}
}

// nextPrepared skips to the first option that Prepare sets.
func nextPrepared(all []inet.Option) []inet.Option {
	for i := range all {
		if k := inet.TCP.Kind(all[i].Level, all[i].Name); k == nil || k.Phase&(inet.BeforeBind|inet.BeforeConnect) != 0 {
			return all[i:]
		}
	}
	return nil
}

// Connect gives the result of Prepare(prepared) the state that Restore(s, true) would. After an error it must be closed.
func (r *Restorer) Connect(fd int, s, prepared *Socket) error {
	s, err := r.withoutDefaults(s)
	if err == nil {
		err = s.Validate()
	}
	if err != nil {
		return err
	}
	err = s.establish(fd, s.Negotiated.MSS == prepared.Negotiated.MSS)
	if err == nil && !s.isTransparent() {
		err = inet.SetTransparent(fd, s.IPv6, 0)
	}
	if err == nil && !s.sameRoom(prepared) {
		err = setBuffers(fd, s)
	}
	if err == nil {
		err = s.equip(fd, true, r.fresh(s).unbound)
	}
	if err != nil {
		return fmt.Errorf("restoring a %v socket (%v and %v): %w", s.State, s.Local, s.Remote, err)
	}
	return nil
}

func (s *Socket) sameRoom(other *Socket) bool {
	send, receive := s.room()
	otherSend, otherReceive := other.room()
	return send == otherSend && receive == otherReceive
}

// An optionList identifies the options that many sockets share.
type optionList struct {
	first *inet.Option
	count int
	ipv6  bool
}

// withoutDefaults returns a copy of a socket without the options that equip would find set already. They are most of the list.
func (r *Restorer) withoutDefaults(s *Socket) (*Socket, error) {
	if len(s.Options) == 0 {
		return s, nil
	}
	key, short := optionList{&s.Options[0], len(s.Options), s.IPv6}, *s
	if known, ok := r.trimmed.Load(key); ok {
		short.Options, _ = known.([]inet.Option)
		return &short, nil
	}
	if err := s.validateOptions(); err != nil {
		return nil, err
	}
	defaults := r.fresh(s).unbound
	short.Options = slices.DeleteFunc(slices.Clone(s.Options), func(o inet.Option) bool {
		k := inet.TCP.Kind(o.Level, o.Name)
		value, known := defaults[k]
		return known && k.Phase == inet.WhileSilent && k.Only != inet.Hidden && bytes.Equal(value, o.Value)
	})
	r.trimmed.Store(key, short.Options)
	return &short, nil
}

func (s *Socket) isTransparent() bool {
	return slices.ContainsFunc([][2]int{{unix.SOL_IP, unix.IP_TRANSPARENT}, {unix.SOL_IPV6, unix.IPV6_TRANSPARENT}}, func(o [2]int) bool {
		return inet.IsSet(s.Options, o[0], o[1])
	})
}

// Disconnect frees the addresses of a connection in repair mode without a packet, although other descriptors of it stay open.
func Disconnect(fd int) error { return disconnect(fd) }

// Reprepare turns a socket that Connect(s), Settle and Disconnect were called for into a result of Prepare(s).
// It keeps all options of s, so it serves only a connection that FitsReprepared.
func Reprepare(fd int, s *Socket) error {
	if err := errors.Join(inet.SetTransparent(fd, s.IPv6, 1), s.prime(fd), setBuffers(fd, s)); err != nil {
		return fmt.Errorf("preparing the socket for %v again: %w", s.Local, err)
	}
	return nil
}

// FitsReprepared reports whether the result of Reprepare for another socket can become this connection.
func (s *Socket) FitsReprepared(other *Socket) bool {
	sameOwn := slices.EqualFunc(s.Own, other.Own, func(a, b inet.Option) bool {
		k := inet.TCP.Kind(a.Level, a.Name) // Activate sets the last ones whatever their values
		return a.Level == b.Level && a.Name == b.Name && (k != nil && k.Phase == inet.AtLast || bytes.Equal(a.Value, b.Value))
	})
	return sameOwn && s.Negotiated == other.Negotiated && len(s.Filter)+len(other.Filter) == 0 &&
		inet.SameOptions(s.Options, other.Options) && s.FitsPrepared(other)
}
