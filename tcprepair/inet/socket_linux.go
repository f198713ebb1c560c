package inet

import (
	"errors"
	"fmt"
	"net/netip"
	"runtime"

	"golang.org/x/sys/unix"
)

// ErrUnsupported says that a socket cannot be taken apart, with the reason.
var ErrUnsupported = errors.New("cannot be migrated")

// An Identity is what a socket is from its making on, and whose.
type Identity struct {
	IPv6     bool // of the address family AF_INET6
	Protocol int
	UID, GID uint32
}

// Identify reads it from a socket of an internet family.
func Identify(fd int) (Identity, error) {
	domain, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return Identity{}, err
	}
	protocol, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL)
	if err != nil {
		return Identity{}, err
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return Identity{}, err
	}
	return Identity{IPv6: domain == unix.AF_INET6, Protocol: protocol, UID: st.Uid, GID: st.Gid}, nil
}

// Open makes such a socket, of a type of socket(2). Its descriptor is non-blocking and closed
// by exec. On an error nothing is left.
func Open(typ int, i Identity) (fd int, err error) {
	domain := unix.AF_INET
	if i.IPv6 {
		domain = unix.AF_INET6
	}
	typ |= unix.SOCK_CLOEXEC | unix.SOCK_NONBLOCK
	uid, gid := unix.Geteuid(), unix.Getegid()
	if int(i.UID) == uid && int(i.GID) == gid {
		return unix.Socket(domain, typ, i.Protocol)
	}
	// A firewall's rules about owners ask who has made it (nft_meta_get_eval_skugid, net/netfilter/nft_meta.c). These ids are
	// of the thread alone, and the calls report no failure (setfsuid(2)).
	runtime.LockOSThread()
	_, _ = unix.Setfsgid(int(i.GID)), unix.Setfsuid(int(i.UID))
	fd, err = unix.Socket(domain, typ, i.Protocol)
	_, _ = unix.Setfsuid(uid), unix.Setfsgid(gid)
	runtime.UnlockOSThread()
	if err != nil {
		return -1, err
	}
	if err := unix.Fchown(fd, int(i.UID), int(i.GID)); err != nil {
		return -1, errors.Join(fmt.Errorf("changing the socket's owner to user %d: %w", i.UID, err), unix.Close(fd))
	}
	return fd, nil
}

// Bind gives a socket its local address; early, the host need not have that.
func Bind(fd int, local netip.AddrPort, ipv6, early bool) error {
	sa, err := Sockaddr(local, ipv6)
	if err != nil {
		return err
	}
	return Abroad(fd, ipv6, early, func() error {
		if err := unix.Bind(fd, sa); err != nil {
			return fmt.Errorf("binding to %v: %w", local, err)
		}
		return nil
	})
}

// Connect gives a socket of datagrams its peer, if that is valid; early as for Bind, options as for Dial. Nothing
// is sent.
func Connect(fd int, remote netip.AddrPort, ipv6, early bool, options []Option) error {
	if !remote.IsValid() {
		return nil
	}
	sa, err := Sockaddr(remote, ipv6)
	if err != nil {
		return err
	}
	if err := Abroad(fd, ipv6, early, func() error { return Dial(fd, sa, options) }); err != nil {
		return fmt.Errorf("connecting to %v: %w", remote, err)
	}
	return nil
}

// Abroad calls f; early, while the socket may be bound to an address that the host does not
// have, and connected from it (IP_TRANSPARENT, ip(7)), for which the caller needs CAP_NET_ADMIN.
func Abroad(fd int, ipv6, early bool, f func() error) error {
	if !early {
		return f()
	}
	level, name := transparency(ipv6)
	was, err := unix.GetsockoptInt(fd, level, name)
	switch {
	case errors.Is(err, unix.EOPNOTSUPP):
		was = 0 // of MPTCP it cannot be asked on older kernels, and it is new
	case err != nil:
		return fmt.Errorf("reading IP_TRANSPARENT: %w", err)
	}
	if err := SetTransparent(fd, ipv6, 1); err != nil {
		return err
	}
	return errors.Join(f(), SetTransparent(fd, ipv6, was))
}

// SetTransparent lets a socket go on sending from an address that the host does not have, or
// ends that (ip(7), IP_TRANSPARENT: 1 or 0). The caller needs CAP_NET_ADMIN.
func SetTransparent(fd int, ipv6 bool, value int) error {
	level, name := transparency(ipv6)
	if err := unix.SetsockoptInt(fd, level, name, value); err != nil {
		return fmt.Errorf("setting IP_TRANSPARENT: %w", err)
	}
	return nil
}

// transparency is one switch under two names.
func transparency(ipv6 bool) (level, name int) {
	if ipv6 {
		return unix.SOL_IPV6, unix.IPV6_TRANSPARENT
	}
	return unix.SOL_IP, unix.IP_TRANSPARENT
}
