package unixsock

import (
	"errors"
	"fmt"
	"io/fs"
	"path"

	"golang.org/x/sys/unix"
)

// Connect connects a socket to the name of another one, as State.Name has it.
func Connect(fd int, name []byte) error {
	if err := connectTo(fd, name); err != nil {
		return fmt.Errorf("connecting to the unix socket %q: %w", name, err)
	}
	return nil
}

// Disconnect ends the connection of a datagram socket.
func Disconnect(fd int) error {
	if err := disconnect(fd); err != nil {
		return fmt.Errorf("disconnecting a unix socket: %w", err)
	}
	return nil
}

// ConnectTo connects a socket to another one that has a name and a descriptor of ours. Nobody
// else needs to find that: it may be staged, or its file removed. It needs CAP_NET_ADMIN.
func ConnectTo(fd, other int) error {
	if err := sameType(fd, other); err != nil {
		return err
	}
	name, release, err := Address(other)
	if err != nil {
		return err
	}
	defer release()
	return Connect(fd, name)
}

// Address returns a name by which this process reaches a bound socket until it calls release. It needs CAP_NET_ADMIN.
func Address(fd int) (name []byte, release func(), err error) {
	file, err := unix.IoctlRetInt(fd, SIOCUNIXFILE)
	if errors.Is(err, fs.ErrNotExist) {
		name, err = AbstractName(fd)
		return name, func() {}, err
	}
	if err != nil {
		return nil, nil, fmt.Errorf("opening the file of a unix socket: %w", err)
	}
	return []byte(path.Join("/proc/self/fd", fmt.Sprint(file))), func() { unix.Close(file) }, nil
}

// AbstractName returns the name of a socket that has no file.
func AbstractName(fd int) ([]byte, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, fmt.Errorf("inspecting a unix socket: %w", err)
	}
	state, err := Look(uint32(st.Ino))
	if err == nil && (len(state.Name) == 0 || state.Name[0] != 0) {
		err = fmt.Errorf("the unix socket has neither a file nor an abstract name: %w", unix.EINVAL)
	}
	return state.Name, err
}

// sameType fails for sockets of two types. Each type has abstract names of its own (unix_abstract_hash, net/unix/af_unix.c): that of the
// one would lead the other to a stranger.
func sameType(fd, other int) error {
	ours, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_TYPE)
	theirs, err2 := unix.GetsockoptInt(other, unix.SOL_SOCKET, unix.SO_TYPE)
	if err := errors.Join(err, err2); err != nil {
		return fmt.Errorf("reading the type of a unix socket: %w", err)
	}
	if ours != theirs {
		return fmt.Errorf("connecting a unix socket of type %d to one of type %d: %w", ours, theirs, unix.EPROTOTYPE)
	}
	return nil
}
