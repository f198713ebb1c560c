package tcprepair

import (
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

// Connect gives a prepared socket the state that Restore(s, true) would. After an error it must be closed.
func (r *Restorer) Connect(fd int, s *Socket) error {
	if err := s.Validate(); err != nil {
		return err
	}
	err := s.establish(fd)
	if err == nil && !s.isTransparent() {
		err = inet.SetTransparent(fd, s.IPv6, 0)
	}
	if err == nil {
		err = s.equip(fd, true, r.fresh(s).unbound)
	}
	if err != nil {
		return fmt.Errorf("restoring a %v socket (%v and %v): %w", s.State, s.Local, s.Remote, err)
	}
	return nil
}

func (s *Socket) isTransparent() bool {
	return slices.ContainsFunc([][2]int{{unix.SOL_IP, unix.IP_TRANSPARENT}, {unix.SOL_IPV6, unix.IPV6_TRANSPARENT}}, func(o [2]int) bool {
		return inet.IsSet(s.Options, o[0], o[1])
	})
}

// Disconnect frees the addresses of a connection in repair mode without a packet, although other descriptors of it stay open.
func Disconnect(fd int) error { return disconnect(fd) }
