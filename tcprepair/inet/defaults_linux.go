package inet

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"golang.org/x/sys/unix"
)

// before lists the values of an option that describe a socket on a kernel without it. For other options that value is 0.
var before = map[string][]uint32{
	"SO_TXREHASH": {1}, "SO_PEEK_OFF": {math.MaxUint32},
	"TCP_RTO_MAX_MS": {120_000}, "TCP_RTO_MIN_US": {200_000}, "TCP_DELACK_MAX_US": {200_000},
	"PACKET_VNET_HDR_SZ": {0, 10}, // PACKET_VNET_HDR alone implies the size of struct virtio_net_hdr
}

// isAsBefore reports a value that needs no option.
func (k *Kind) isAsBefore(value []byte) bool {
	values, ok := before[k.Label]
	if !ok {
		return !slices.ContainsFunc(value, func(b byte) bool { return b != 0 })
	}
	return len(value) == 4 && slices.Contains(values, binary.NativeEndian.Uint32(value))
}

// isDefault reports a value that a socket has in effect although it cannot report the option. Each kernel release
// lets MPTCP sockets report more of TCP's options; until then they behave like new TCP sockets.
func (t *Table) isDefault(fd int, k *Kind, value []byte) (bool, error) {
	is, err := Identify(fd)
	if err != nil || t != TCP || is.Protocol != unix.IPPROTO_MPTCP {
		return k.isAsBefore(value), err
	}
	plain, err := Open(unix.SOCK_STREAM, Identity{IPv6: is.IPv6, Protocol: unix.IPPROTO_TCP, UID: is.UID, GID: is.GID})
	if err != nil {
		return false, err
	}
	defer unix.Close(plain)
	usual, err := k.Get(plain)
	if err != nil && !Unknown(err) {
		return false, err
	}
	return k.isAsBefore(value) || err == nil && bytes.Equal(usual, value), nil
}

// Accepts reports whether this kernel can give an option its value. It tries that on fd, which must be a new socket.
// Only a lack of support counts: other errors, such as a missing interface, are left to the restore.
func (t *Table) Accepts(fd int, o Option) (bool, error) {
	k := t.Kind(o.Level, o.Name)
	if k == nil {
		return false, errors.New("unknown socket option")
	}
	if k.Only == Hidden { // setting one needs a socket in the original state, and Linux 6.1 has them all
		return true, nil
	}
	if t == TCP && o.Level == unix.SOL_SOCKET && (o.Name == unix.SO_TIMESTAMPING || o.Name == unix.SO_TIMESTAMPING_NEW) && IsSet([]Option{o}, o.Level, o.Name) {
		// A TCP socket takes some of the flags only when it is connected.
		if _, err := k.Get(fd); err == nil {
			other, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return false, err
			}
			defer unix.Close(other)
			fd = other
		}
	}
	return !Unknown(t.Set(fd, []Option{o}, nil, k.Phase)), nil
}
