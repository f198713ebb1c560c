package netsock

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// The listener of a socket-activated service must be the one that the destination's systemd holds, or a restart could not
// get the port. It is dumped like any other, so that its packets are held and its queue follows. Only its creation differs.

// provided returns the manager's descriptor for a TCP listener or a UDP socket.
func provided(all map[string]int, f *image.File) (fd int, ok bool) {
	switch {
	case len(all) == 0:
	case f.TCP != nil && f.TCP.State == tcprepair.Listen:
		fd, ok = all[systemd.InetName(unix.SOCK_STREAM, f.TCP.Local)]
	case f.UDP != nil:
		fd, ok = all[systemd.InetName(unix.SOCK_DGRAM, f.UDP.Local)]
	}
	return fd, ok
}

// adopt returns a duplicate of the manager's socket, with the source's settings.
func adopt(theirs int, f *image.File) (int, error) {
	fd, err := unix.FcntlInt(uintptr(theirs), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	if f.UDP != nil {
		err = udp.Adopt(fd, f.UDP, true)
	} else {
		err = tcprepair.Adopt(fd, f.TCP)
	}
	if err = errors.Join(err, kind.SetStatusFlags(fd, f.Flags)); err != nil {
		return -1, errors.Join(fmt.Errorf("configuring systemd's socket at %v: %w", LocalOf(f), err), unix.Close(fd))
	}
	return fd, nil
}
