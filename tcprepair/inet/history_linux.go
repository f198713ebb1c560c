package inet

import (
	"encoding/binary"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
)

// History is how a connected UDP socket, or a closed one of TCP, has come by its name, which decides what the next connect(2) or bind(2)
// does. A HiddenReader reads it as an option.
type History byte

const (
	AddressChosen History = 1 << iota // by the kernel, for that peer: the program has named none
	PortReleased                      // getsockname(2) still tells it, but it is free
	NeverAnswered                     // a connect has failed, and no further call of it has been told so
)

// HistoryOf finds it among options; 0 if nothing is known.
func HistoryOf(options []Option) History {
	if value := Value(options, unix.SOL_SOCKET, history); len(value) == 4 {
		return History(binary.NativeEndian.Uint32(value))
	}
	return 0
}

// Has reports all of some.
func (h History) Has(some History) bool { return h&some == some }

func readHistory(sock kmem.Struct, tcp bool) []Option {
	const addressLock, connecting = 4, 2 // SOCK_BINDADDR_LOCK (include/net/sock.h), SS_CONNECTING (include/uapi/linux/net.h)
	var h History
	switch state := sock.Number("__sk_common.skc_state"); {
	case !tcp && state == unix.BPF_TCP_ESTABLISHED:
	case tcp && state == unix.BPF_TCP_CLOSE && sock.Other("inet_sock", sock.At).IsSet("inet_sport"):
		if !sock.IsSet("__sk_common.skc_num") {
			h |= PortReleased
		}
		if sock.Follow("sk_socket", "socket").Number("state") == connecting && !sock.Other("tcp_sock", sock.At).IsSet("bytes_acked") {
			h |= NeverAnswered
		}
	default:
		return nil
	}
	if sock.Number("sk_userlocks")&addressLock == 0 {
		h |= AddressChosen
	}
	return []Option{{Level: unix.SOL_SOCKET, Name: history, Value: binary.NativeEndian.AppendUint32(nil, uint32(h))}}
}
