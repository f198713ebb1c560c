package packet

import (
	"encoding/binary"
	"fmt"
	"math"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A Ring is a buffer that a socket shares with its program (PACKET_RX_RING, PACKET_TX_RING). It consists of slots: the
// blocks of a TPACKET_V3 receive ring, or else frames.
type Ring struct {
	Request  Request
	Position int    `json:",omitzero"` // the slot that the kernel uses next
	Slots    []Slot `json:",omitzero"` // that are not all zero, or that the program has yet to read
}

// Request is struct tpacket_req3 (include/uapi/linux/if_packet.h).
type Request struct {
	BlockBytes, Blocks, FrameBytes, Frames uint32
	RetireMS, PrivateBytes, Features       uint32
}

// A Slot is the content of one, without trailing zeros.
type Slot struct {
	Index int
	Data  []byte
}

// Bytes is the size of a ring, which may be nil.
func (r *Ring) Bytes() uint64 {
	if r == nil {
		return 0
	}
	return uint64(r.Request.BlockBytes) * uint64(r.Request.Blocks)
}

// Offsets in struct tpacket_block_desc and struct tpacket3_hdr.
const (
	blockStatus  = 8
	blockPackets = 12
	blockLength  = 20
	frame3Status = 20
)

// A view addresses the slots of a ring in memory.
type view struct {
	*Ring
	version int
	receive bool
	memory  []byte
}

// views returns the rings of a socket in the order in which mmap(2) maps them. memory may be nil.
func (s *Socket) views(memory []byte) (all []view) {
	version := 0
	if value := inet.Value(s.Options, unix.SOL_PACKET, unix.PACKET_VERSION); len(value) == 4 {
		version = int(binary.NativeEndian.Uint32(value))
	}
	for i, r := range []*Ring{s.Receive, s.Transmit} {
		if r == nil {
			continue
		}
		v := view{Ring: r, version: version, receive: i == 0}
		if memory != nil {
			v.memory, memory = memory[:r.Bytes()], memory[r.Bytes():]
		}
		all = append(all, v)
	}
	return all
}

func (v view) byBlock() bool { return v.receive && v.version == unix.TPACKET_V3 }

func (v view) slots() int {
	if v.byBlock() {
		return int(v.Request.Blocks)
	}
	return int(v.Request.Frames)
}

func (v view) slotBytes() int {
	if v.byBlock() {
		return int(v.Request.BlockBytes)
	}
	return int(v.Request.FrameBytes)
}

func (v view) slot(i int) []byte {
	perBlock := int(v.Request.BlockBytes) / v.slotBytes()
	return v.memory[i/perBlock*int(v.Request.BlockBytes)+i%perBlock*v.slotBytes():][:v.slotBytes()]
}

func (v view) statusAt() int {
	switch {
	case v.byBlock():
		return blockStatus
	case v.version == unix.TPACKET_V3:
		return frame3Status
	}
	return 0
}

func (v view) status(slot []byte) uint32 { return binary.NativeEndian.Uint32(slot[v.statusAt():]) }

func (v view) setStatus(slot []byte, status uint32) {
	binary.NativeEndian.PutUint32(slot[v.statusAt():], status)
}

func (v view) validate() error {
	const minFrameBytes = 48 // the smallest header, which the kernel insists on too
	q := &v.Request
	if v.version > unix.TPACKET_V3 {
		return fmt.Errorf("%w: ring version %d", ErrInvalid, v.version)
	}
	if q.FrameBytes < minFrameBytes || q.FrameBytes > q.BlockBytes || q.Blocks == 0 || v.Bytes() > math.MaxUint32 || q.Frames != q.BlockBytes/q.FrameBytes*q.Blocks {
		return fmt.Errorf("%w: a ring of %d blocks of %d bytes with %d frames of %d bytes", ErrInvalid, q.Blocks, q.BlockBytes, q.Frames, q.FrameBytes)
	}
	if v.Position < 0 || v.Position >= v.slots() {
		return fmt.Errorf("%w: position %d in a ring of %d slots", ErrInvalid, v.Position, v.slots())
	}
	for _, s := range v.Slots {
		if s.Index < 0 || s.Index >= v.slots() || len(s.Data) > v.slotBytes() {
			return fmt.Errorf("%w: %d bytes in slot %d of a ring", ErrInvalid, len(s.Data), s.Index)
		}
	}
	return nil
}

// RingBytes is the size of the mapping of a socket's rings.
func (s *Socket) RingBytes() uint64 { return s.Receive.Bytes() + s.Transmit.Bytes() }
