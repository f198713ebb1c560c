package systemd

import (
	"errors"
	"fmt"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

// NameOf returns a name for a socket or FIFO of a socket unit that is the same on every host.
// It is empty for a connected socket and for any other type of file.
func NameOf(fd int) (string, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return "", os.NewSyscallError("fstat", err)
	}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFIFO:
		path, err := os.Readlink(fmt.Sprint("/proc/self/fd/", fd))
		return LocalName(0, path), err
	case unix.S_IFSOCK:
		return socketName(fd)
	}
	return "", nil
}

func socketName(fd int) (string, error) {
	if _, err := unix.Getpeername(fd); !errors.Is(err, unix.ENOTCONN) {
		return "", nil // it has a peer, or is of a family without peers
	}
	typ, err1 := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	local, err2 := unix.Getsockname(fd)
	if err := errors.Join(err1, err2); err != nil {
		return "", fmt.Errorf("reading the address of a socket: %w", err)
	}
	switch a := local.(type) {
	case *unix.SockaddrUnix:
		return LocalName(typ, a.Name), nil
	case *unix.SockaddrInet4:
		return InetName(typ, netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))), nil
	case *unix.SockaddrInet6:
		return InetName(typ, netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port))), nil
	}
	return "", nil
}

// InetName is [NameOf] for an internet socket of a type such as SOCK_STREAM.
func InetName(typ int, local netip.AddrPort) string {
	return fmt.Sprintf("inet:%d:%v", typ, netip.AddrPortFrom(local.Addr().WithZone(""), local.Port()))
}

// LocalName is [NameOf] for a Unix socket, or for a FIFO if typ is 0. An abstract name begins with "@".
func LocalName(typ int, path string) string { return fmt.Sprintf("local:%d:%s", typ, path) }
