package inet

import (
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// GuestMark is the mark (SO_MARK) of a socket that is transparent by our doing, as its connection is at another host's address.
// A program without CAP_NET_ADMIN or CAP_NET_RAW cannot take it off, so the firewall knows the socket by it (forward.Guard).
const GuestMark = 1 << 26

// MakeGuest lets a connection at another host's address send for as long as it lives. One that has a mark keeps it, as
// routes may go by that, and is not guarded: whoever could set it could have made the socket transparent, too.
// The caller needs CAP_NET_ADMIN.
func MakeGuest(fd int, ipv6 bool) error {
	if _, err := markGuest(fd); err != nil {
		return err
	}
	return SetTransparent(fd, ipv6, 1)
}

// MakingGuests calls f, while the connections that come to be in a listener are as by MakeGuest.
func MakingGuests(listener int, ipv6 bool, f func() error) error {
	marked, err := markGuest(listener)
	if err != nil {
		return err
	}
	if err = Abroad(listener, ipv6, true, f); marked {
		err = errors.Join(err, setMark(listener, 0))
	}
	return err
}

func markGuest(fd int) (marked bool, err error) {
	mark, err := GetInt(fd, unix.SOL_SOCKET, unix.SO_MARK)
	if err != nil {
		return false, fmt.Errorf("reading SO_MARK: %w", err)
	}
	if mark != 0 {
		return false, nil
	}
	return true, setMark(fd, GuestMark)
}

func setMark(fd int, mark uint32) error {
	if err := SetInt(fd, unix.SOL_SOCKET, unix.SO_MARK, mark); err != nil {
		return fmt.Errorf("setting SO_MARK: %w", err)
	}
	return nil
}

// OwnMark is the mark that a connection's program has given it: none, if it has that of a guest.
func OwnMark(mark uint32) uint32 {
	if mark == GuestMark {
		return 0
	}
	return mark
}

// hideGuest takes out of a socket's options what MakeGuest has set, and its program does not know of.
func hideGuest(all []Option) {
	mark := Value(all, unix.SOL_SOCKET, unix.SO_MARK)
	if len(mark) == 4 && binary.NativeEndian.Uint32(mark) == GuestMark {
		clear(mark)
		clear(Value(all, unix.SOL_IP, unix.IP_TRANSPARENT))
	}
}
