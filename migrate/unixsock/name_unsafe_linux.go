package unixsock

import (
	"bytes"
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// bind gives a socket these bytes as its name. unix.Bind takes a path that begins
// with "@" for an abstract name, and none that fills sun_path.
func bind(fd int, name []byte) error { return byName(unix.SYS_BIND, fd, name) }

// connectTo connects it to the one with these bytes as its name.
func connectTo(fd int, name []byte) error { return byName(unix.SYS_CONNECT, fd, name) }

// disconnect ends a datagram socket's association (connect(2), AF_UNSPEC).
func disconnect(fd int) error {
	none := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	if _, _, errno := unix.Syscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&none)), unsafe.Sizeof(none)); errno != 0 {
		return errno
	}
	return nil
}

// PeerName returns the name of a connected socket's peer, also if that has closed. It is empty if the peer was not bound.
func PeerName(fd int) ([]byte, error) {
	var address [unix.SizeofSockaddrAny]byte
	size := uint32(len(address))
	if _, _, errno := unix.Syscall(unix.SYS_GETPEERNAME, uintptr(fd), uintptr(unsafe.Pointer(&address)), uintptr(unsafe.Pointer(&size))); errno != 0 {
		return nil, fmt.Errorf("reading the name of a unix socket's peer: %w", errno)
	}
	name := address[2:size]
	if len(name) > 0 && name[0] != 0 {
		name = bytes.TrimRight(name, "\x00")
	}
	return name, nil
}

func byName(call uintptr, fd int, name []byte) error {
	if len(name) == 0 || len(name) > maxNameBytes {
		return fmt.Errorf("invalid socket name length of %d bytes: %w", len(name), unix.EINVAL) // none at all would be unix_autobind
	}
	address := unix.RawSockaddrUnix{Family: unix.AF_UNIX}
	for i, c := range name {
		address.Path[i] = int8(c)
	}
	size := unsafe.Offsetof(address.Path) + uintptr(len(name))
	if _, _, errno := unix.Syscall(call, uintptr(fd), uintptr(unsafe.Pointer(&address)), size); errno != 0 {
		return errno
	}
	return nil
}
