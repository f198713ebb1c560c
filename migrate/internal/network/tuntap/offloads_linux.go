package tuntap

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
)

// HasOffloads reports whether this kernel accepts flags of TUNSETOFFLOAD. It tries those that Linux 6.1 lacks on a
// device in a temporary network namespace.
func HasOffloads(flags uint32) (has bool, err error) {
	const alwaysKnown = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6 | unix.TUN_F_TSO_ECN
	if flags&^alwaysKnown == 0 {
		return true, nil
	}
	err = osthread.Do(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("creating a network namespace: %w", err)
		}
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
		if err != nil {
			return fmt.Errorf("opening /dev/net/tun: %w", err)
		}
		defer unix.Close(fd)
		request, err := unix.NewIfreq("probe")
		if err != nil {
			return err
		}
		request.SetUint16(unix.IFF_TUN | unix.IFF_VNET_HDR)
		if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
			return fmt.Errorf("creating a TUN device: %w", err)
		}
		err = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, int(flags))
		if has = err == nil; errors.Is(err, unix.EINVAL) {
			return nil
		}
		return err
	})
	return has, err
}
