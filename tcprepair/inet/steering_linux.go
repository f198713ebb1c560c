package inet

import (
	"encoding/binary"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"
)

// A Rank is the place of a socket among those of its port, where a program chooses among them by their numbers
// (SO_ATTACH_REUSEPORT_CBPF, socket(7)). They are numbered from 0 as they begin to listen, those of UDP as they are bound: so
// they have to be restored in that order.
type Rank struct{ Number, Of uint16 }

// The value of that option is the Rank, then the instructions.
const (
	rankBytes     = 4
	steeringBytes = rankBytes + unix.BPF_MAXINSNS*unix.SizeofSockFilter
)

// RankOf finds it among the options of a socket, if there is such a program.
func RankOf(all []Option) (r Rank, ok bool) {
	value := Value(all, unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF)
	if len(value) < rankBytes {
		return r, false
	}
	return Rank{binary.NativeEndian.Uint16(value), binary.NativeEndian.Uint16(value[2:])}, true
}

func readSteering(h hidden) ([]Option, error) {
	group, state := h.Follow(h.member, "sock_reuseport"), h.Number("__sk_common.skc_state")
	if group.Number("prog") == 0 || h.tcp && state != unix.BPF_TCP_LISTEN && state != unix.BPF_TCP_CLOSE { // nothing is chosen for a connection
		return nil, nil
	}
	program := group.Follow("prog", "bpf_prog")
	if program.Number("orig_prog") == 0 {
		return nil, refusal("an eBPF socket selection program (SO_ATTACH_REUSEPORT_EBPF)")
	}
	const pointer = 8
	rank := Rank{Of: uint16(group.Number("num_socks"))}
	for member := range slices.Chunk(group.Raw(group.Address("socks"), int(rank.Of)*pointer), pointer) {
		if binary.NativeEndian.Uint64(member) == h.At {
			break
		}
		rank.Number++
	}
	classic := program.Follow("orig_prog", "sock_fprog_kern")
	value, err := binary.Append(nil, binary.NativeEndian, rank)
	value = append(value, classic.Raw(classic.Number("filter"), int(classic.Number("len"))*unix.SizeofSockFilter)...)
	return []Option{{Level: unix.SOL_SOCKET, Name: unix.SO_ATTACH_REUSEPORT_CBPF, Value: value}}, err
}

// setSteering gives it to the group that a socket is in by now: one that has a program before does not join any.
func setSteering(fd int, value []byte) error {
	if len(value) < rankBytes {
		return fmt.Errorf("the value is too short (%d bytes)", len(value))
	}
	program := make(Filter, len(value[rankBytes:])/unix.SizeofSockFilter)
	if _, err := binary.Decode(value[rankBytes:], binary.NativeEndian, []uint64(program)); err != nil {
		return err
	}
	return program.attach(fd, unix.SO_ATTACH_REUSEPORT_CBPF)
}
