package inettest

import (
	"bytes"
	"encoding/binary"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// Values are some of which most options take several.
func Values(k *inet.Kind) [][]byte {
	switch k.Label {
	case "SO_BINDTODEVICE":
		return [][]byte{[]byte("lo")}
	case "TCP_CONGESTION":
		return [][]byte{[]byte("reno"), []byte("cubic")}
	}
	var all [][]byte
	for _, n := range []uint32{1, 0, 2, 5, 64, 1000, 1 << 20, 50000, 40000 | 50000<<16} {
		if strings.HasPrefix(k.Label, "SO_TIMESTAMPING") {
			n &^= unix.SOF_TIMESTAMPING_OPT_ID // which takes a HiddenReader
		}
		word := binary.NativeEndian.AppendUint32(nil, n)
		long := binary.NativeEndian.AppendUint64(nil, uint64(n))
		switch {
		case k.Label == "SO_LINGER":
			all = append(all, append(binary.NativeEndian.AppendUint32(nil, 1), word...))
		case k.Label == "SO_TXTIME":
			all = append(all, append(binary.NativeEndian.AppendUint32(nil, unix.CLOCK_TAI), 1, 0, 0, 0))
		case k.Bytes == 32:
			all = append(all, bytes.Repeat(word, 8))
		case k.Bytes == 16: // struct __kernel_sock_timeval
			all = append(all, binary.NativeEndian.AppendUint64(long, 500000))
		case k.Bytes == 8:
			all = append(all, long)
		default:
			all = append(all, word)
		}
	}
	return all
}

// Header is one that all packets of a socket can have.
func Header(ipv6 bool) inet.Option {
	if ipv6 {
		return inet.Option{Level: unix.SOL_IPV6, Name: unix.IPV6_DSTOPTS, Value: []byte{0, 0, 1, 4, 0, 0, 0, 0}}
	}
	return inet.Option{Level: unix.SOL_IP, Name: unix.IP_OPTIONS, Value: append([]byte{7, 39, 4}, make([]byte, 37)...)} // record the route
}

// Change gives an option of a socket a value that it does not have yet, if there is one among
// Values.
func Change(k *inet.Kind, fd int) (bool, error) {
	before, err := k.Get(fd)
	if err != nil {
		return false, err
	}
	for _, value := range Values(k) {
		if inet.Set(fd, k.Level, k.Name, value) != nil {
			continue
		}
		if after, err := k.Get(fd); err == nil && !bytes.Equal(before, after) {
			return true, nil
		}
	}
	return false, nil
}
