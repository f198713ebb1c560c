package unixsock

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// Accept accepts the connection of a client that has connected to the listener already, and of
// nobody else: who has been there before is turned away. Descriptors are of this process, which
// has to be in the sockets' network namespace.
func Accept(listener, client int) (int, error) {
	var st unix.Stat_t
	if err := unix.Fstat(client, &st); err != nil {
		return -1, fmt.Errorf("inspecting a unix socket: %w", err)
	}
	for { // connections are accepted in their order, so it comes
		fd, err := AcceptQueued(listener)
		if err != nil {
			return -1, err
		}
		ours, err := isConnectedTo(fd, uint32(st.Ino))
		if ours && err == nil {
			return fd, nil
		}
		if err = errors.Join(err, unix.Close(fd)); err != nil {
			return -1, err
		}
	}
}

// AcceptQueued accepts the first connection in the queue of a listener, without waiting for one.
func AcceptQueued(listener int) (int, error) {
	for {
		// Others may have accepted it meanwhile, and the listener is as blocking as the program wants it.
		poll := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}
		if n, err := unix.Ppoll(poll, &unix.Timespec{}, nil); err == nil && n == 0 {
			return -1, fmt.Errorf("the unix connection is no longer in the accept queue: %w", unix.EAGAIN)
		}
		fd, _, err := unix.Accept4(listener, unix.SOCK_CLOEXEC)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return -1, fmt.Errorf("accepting a unix connection: %w", err)
		}
		return fd, nil
	}
}

// isConnectedTo reports whether the other end of a connection is the socket with this inode.
func isConnectedTo(fd int, inode uint32) (bool, error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return false, fmt.Errorf("inspecting a unix socket: %w", err)
	}
	s, err := Look(uint32(st.Ino))
	return err == nil && s.Peer == inode, err
}
