package packet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// The program continues at its own position in a ring, and only packets move the kernel's. A new ring is therefore advanced
// with filler packets on the loopback device, of an Ethernet protocol that nothing handles.

// advanceTimeout bounds the wait for filler packets, which a firewall could drop.
const advanceTimeout = 5 * time.Second

// buildRings creates the rings of a new socket and binds it. It leaves a filter attached that drops all packets.
func (s *Socket) buildRings(fd int) error {
	for _, v := range s.views(nil) {
		request, err := binary.Append(nil, binary.NativeEndian, v.Request)
		if err == nil {
			err = inet.Set(fd, unix.SOL_PACKET, map[bool]int{true: unix.PACKET_RX_RING, false: unix.PACKET_TX_RING}[v.receive], request)
		}
		if err != nil {
			return fmt.Errorf("creating a ring of %d bytes: %w", v.Bytes(), err)
		}
	}
	memory, err := unix.Mmap(fd, 0, int(s.RingBytes()), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("mapping the rings: %w", err)
	}
	defer func() { _ = unix.Munmap(memory) }() // the range is valid
	const loopbackIndex, unassigned = 1, 0xb000
	filler := func() *unix.SockaddrLinklayer {
		return &unix.SockaddrLinklayer{Protocol: network(unassigned + rand.N[uint16](0x1000)), Ifindex: loopbackIndex, Halen: 6}
	}
	views := s.views(memory)
	for i := len(views) - 1; i >= 0 && err == nil; i-- { // the receive ring must not get the other one's packets
		if v := views[i]; v.receive {
			err = v.advanceReceive(fd, filler())
		} else {
			err = v.advanceTransmit(fd, filler())
		}
	}
	if err != nil {
		return fmt.Errorf("advancing a ring through the loopback device: %w", err)
	}
	// Binding waits for packets that are being delivered.
	if err := s.bindSilently(fd); err != nil {
		return err
	}
	for _, v := range views {
		for i := range v.touched() {
			clear(v.slot(i % v.slots()))
		}
		for _, slot := range v.Slots {
			copy(v.slot(slot.Index), slot.Data)
		}
	}
	_, err = inet.Get(fd, unix.SOL_PACKET, unix.PACKET_STATISTICS, unix.SizeofTpacketStatsV3) // which resets them
	return err
}

// steps is how many slots the kernel has to pass. A new TPACKET_V3 ring has its first block open, so it takes a whole round
// if the program has yet to read that block.
func (v view) steps() int {
	if v.byBlock() && v.Position == 0 && len(v.Slots) > 0 && v.Slots[0].Index == 0 {
		return v.slots()
	}
	return v.Position
}

// touched is how many slots advancing has written to, from the first on.
func (v view) touched() int {
	if v.steps() == 0 {
		return 0
	}
	return v.steps() + 1
}

func (v view) advanceReceive(fd int, to *unix.SockaddrLinklayer) error {
	steps := v.steps()
	if steps == 0 {
		return nil
	}
	if steps < v.slots() { // the kernel stops at a slot that is not free
		v.setStatus(v.slot(steps), unix.TP_STATUS_USER)
	}
	packet := make([]byte, 1)
	if v.byBlock() {
		loopback, err := net.InterfaceByIndex(to.Ifindex)
		if err != nil {
			return err
		}
		packet = make([]byte, max(1, min(loopback.MTU, 32<<10, (v.slotBytes()-int(v.Request.PrivateBytes))/2)))
	}
	sender, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { go unix.Close(sender) }() // closing a packet socket waits for an RCU grace period
	if err := unix.Bind(fd, to); err != nil {
		return err
	}
	for began := time.Now(); v.status(v.slot(steps-1))&unix.TP_STATUS_USER == 0; {
		if err := unix.Sendto(sender, packet, 0, to); err != nil && !errors.Is(err, unix.ENOBUFS) && !errors.Is(err, unix.EINTR) {
			return err
		}
		if time.Since(began) > advanceTimeout {
			return errors.New("its packets do not arrive")
		}
	}
	return nil
}

func (v view) advanceTransmit(fd int, to *unix.SockaddrLinklayer) error {
	if v.Position == 0 {
		return nil
	}
	// The offsets of tp_len, tp_mac and the data in struct tpacket_hdr, tpacket2_hdr and tpacket3_hdr.
	at := [...]struct{ length, mac, data int }{{8, 16, 32}, {4, 12, 32}, {16, 24, 48}}[v.version]
	const fillerBytes = 32 // room for a virtio header and an Ethernet header
	for i := range v.Position {
		frame := v.slot(i)
		binary.NativeEndian.PutUint32(frame[at.length:], uint32(min(fillerBytes, len(frame)-at.data)))
		binary.NativeEndian.PutUint16(frame[at.mac:], uint16(at.data))
		binary.NativeEndian.PutUint16(frame[at.mac+2:], uint16(at.data)) // tp_net
		v.setStatus(frame, unix.TP_STATUS_SEND_REQUEST)
	}
	for began := time.Now(); ; {
		err := unix.Sendto(fd, nil, unix.MSG_DONTWAIT, to)
		if err != nil && !errors.Is(err, unix.EAGAIN) && !errors.Is(err, unix.ENOBUFS) {
			return err
		}
		if v.status(v.slot(v.Position-1))&(unix.TP_STATUS_SEND_REQUEST|unix.TP_STATUS_SENDING) == 0 {
			return nil
		}
		if time.Since(began) > advanceTimeout {
			return errors.New("its frames are not sent")
		}
	}
}
