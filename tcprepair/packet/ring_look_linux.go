package packet

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// maxRingContent bounds the bytes of a socket's rings that are copied during the freeze.
const maxRingContent = 16 << 20

// A RingReader reads the kernel's position in rings, which no system call reports. It may be used from any goroutine.
type RingReader struct{ structs *kmem.Structs }

const (
	receiveHead  = "rx_ring.head"
	transmitHead = "tx_ring.head"
	activeBlock  = "rx_ring.prb_bdqc.kactive_blk_num"
	queueFrozen  = "rx_ring.prb_bdqc.reset_pending_on_curr_blk" // the active block was not free, and is not open yet
)

// NewRingReader needs BTF, CAP_BPF and CAP_PERFMON.
func NewRingReader() (*RingReader, error) {
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	structs, err := kmem.NewStructs(types, map[string][]string{"packet_sock": {receiveHead, transmitHead, activeBlock, queueFrozen}})
	if err != nil {
		return nil, err
	}
	return &RingReader{structs}, nil
}

// Close unloads its BPF programs.
func (r *RingReader) Close() error { return r.structs.Close() }

// position returns the slot that the kernel uses next, and whether that is a block which it has begun to fill.
func (r *RingReader) position(fd int, v view) (slot int, open bool, err error) {
	at, err := r.structs.Socket(fd)
	if err != nil {
		return 0, false, err
	}
	sock := r.structs.Struct("packet_sock", at)
	switch {
	case v.byBlock():
		slot, open = int(sock.Number(activeBlock)), sock.Number(queueFrozen) == 0
	case v.receive:
		slot = int(sock.Number(receiveHead))
	default:
		slot = int(sock.Number(transmitHead))
	}
	if err := sock.Err(); err != nil {
		return 0, false, fmt.Errorf("a packet socket whose ring position cannot be read (%w) %w", err, inet.ErrUnsupported)
	}
	return slot, open, nil
}

// Read adds the positions and the content of the rings to the result of [LookAll]. The socket's program must be stopped.
// Packets that arrive meanwhile are left out.
func (r *RingReader) Read(fd int, s *Socket) error {
	memory, err := unix.Mmap(fd, 0, int(s.RingBytes()), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("mapping the rings: %w", err)
	}
	defer func() { _ = unix.Munmap(memory) }() // the range is valid
	total := 0
	for _, v := range s.views(memory) {
		if err := r.read(fd, v); err != nil {
			return err
		}
		for _, slot := range v.Slots {
			total += len(slot.Data)
		}
	}
	if total > maxRingContent {
		return fmt.Errorf("a packet socket with %d MiB of data in its rings (the limit is %d MiB) %w", total>>20, maxRingContent>>20, inet.ErrUnsupported)
	}
	return nil
}

func (r *RingReader) read(fd int, v view) error {
	first, open, err := r.position(fd, v)
	if err != nil {
		return err
	}
	// The kernel counts a packet before it copies it, so the header of an open block is read well before the content.
	header := slices.Clone(v.slot(first)[:blockLength+4])
	copies := make(map[int][]byte)
	for n := 1; n <= v.slots(); n++ {
		if i := (first + n) % v.slots(); !v.receive || v.status(v.slot(i))&unix.TP_STATUS_USER != 0 {
			copies[i] = v.content(v.slot(i))
		}
	}
	last, _, err := r.position(fd, v)
	if err != nil {
		return err
	}
	for i := first; i != last; i = (i + 1) % v.slots() {
		delete(copies, i)
	}
	v.Position = first
	if open && binary.NativeEndian.Uint32(header[blockPackets:]) > 0 { // hand it to the program, as its timeout would
		block := v.content(v.slot(first))
		copy(block, header)
		v.setStatus(block, unix.TP_STATUS_USER|unix.TP_STATUS_BLK_TMO)
		copies[first], v.Position = block, (first+1)%v.slots()
	}
	for i := range v.slots() {
		if data := bytes.TrimRight(copies[i], "\x00"); len(data) > 0 {
			v.Slots = append(v.Slots, Slot{i, data})
		}
	}
	return nil
}

// content copies the used part of a slot.
func (v view) content(slot []byte) []byte {
	if v.byBlock() {
		used := int(binary.NativeEndian.Uint32(slot[blockLength:]))
		return slices.Clone(slot[:min(max(used, blockLength+4), len(slot))])
	}
	slot = slices.Clone(slot)
	if !v.receive && v.status(slot) == unix.TP_STATUS_SENDING { // the source completes it
		v.setStatus(slot, unix.TP_STATUS_AVAILABLE)
	}
	return slot
}
