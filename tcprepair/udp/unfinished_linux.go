package udp

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// An UnfinishedReader reads datagrams that programs have not finished. No system call shows
// them: it walks through the socket's write queue in the kernel's memory, where each
// packet has its headers' room, bytes of its own, and pieces of pages.
//
// It may be used from any goroutine.
type UnfinishedReader struct {
	memory *kmem.Memory
	layout queueLayout
	pages  *kmem.Pages
}

// NewUnfinishedReader loads what it takes. The caller needs CAP_BPF, CAP_PERFMON and CAP_SYS_ADMIN.
func NewUnfinishedReader() (*UnfinishedReader, error) {
	r := &UnfinishedReader{}
	if err := r.load(); err != nil {
		return nil, errors.Join(fmt.Errorf("preparing to read corked datagrams: %w", err), r.Close())
	}
	return r, nil
}

func (r *UnfinishedReader) load() error {
	types, err := kmem.Types()
	if err != nil {
		return err
	}
	if r.layout, err = queueLayoutOf(types); err != nil {
		return err
	}
	if r.memory, err = kmem.NewMemory(types); err != nil {
		return err
	}
	r.pages, err = kmem.NewPages(types, r.memory)
	return err
}

// Close unloads it. It may be nil.
func (r *UnfinishedReader) Close() error {
	if r == nil {
		return nil
	}
	return r.memory.Close()
}

// Read reads what a socket holds back, and how much memory that has (inet.Unsent); nil:
// nothing. Its program does not run meanwhile. The socket is not disturbed. Without a
// reader nothing is known.
func (r *UnfinishedReader) Read(fd int) (*Unfinished, int, error) {
	if r == nil {
		return nil, 0, nil
	}
	l := &r.layout
	at, sock, err := r.socket(fd)
	if err != nil {
		return nil, 0, err
	}
	u := &Unfinished{Mark: uint32(l.mark.Number(sock)), Segment: uint16(l.segment.Number(sock))}
	port := binary.BigEndian.Uint16
	var options uint64
	switch l.pending.Number(sock) {
	case 0:
		return nil, 0, nil
	case unix.AF_INET:
		u.From = netip.AddrFrom4([4]byte(l.from4.Bytes(sock)))
		u.To = netip.AddrPortFrom(netip.AddrFrom4([4]byte(l.to4.Bytes(sock))), port(l.port4.Bytes(sock)))
		u.Hops, u.Class, options = uint8(l.hops4.Number(sock)), int16(l.class4.Number(sock)), l.options4.Number(sock)
	case unix.AF_INET6:
		u.From = netip.AddrFrom16([16]byte(l.from6.Bytes(sock)))
		to := &unix.SockaddrInet6{Addr: [16]byte(l.to6.Bytes(sock)), Port: int(port(l.port6.Bytes(sock)))}
		if netip.AddrFrom16(to.Addr).IsLinkLocalUnicast() || netip.AddrFrom16(to.Addr).IsLinkLocalMulticast() {
			to.ZoneId = uint32(l.device6.Number(sock))
		}
		if u.To, err = inet.Endpoint(to); err != nil {
			return nil, 0, err
		}
		more := sock
		if l.moreBytes > 0 {
			more = make([]byte, l.moreBytes)
			if err := r.memory.Read(l.more.Number(sock), more); err != nil {
				return nil, 0, err
			}
		}
		u.Hops, u.Class, options = uint8(l.hops6.Number(more)), int16(l.class6.Number(more)), l.options6.Number(more)
	}
	if options != 0 || l.time.Number(sock) != 0 {
		return nil, 0, fmt.Errorf("a corked datagram with IP options or a transmit time %w", ErrUnsupported)
	}
	var memory int
	skip := headerBytes
	err = r.eachPacket(at, sock, func(p *packetMemory) error {
		memory += p.memory
		data, err := r.data(p, skip)
		skip = 0
		u.Data = append(u.Data, data...)
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	if length := int(l.length.Number(sock)) - headerBytes; length != len(u.Data) {
		return nil, 0, fmt.Errorf("a corked datagram of %d bytes (only %d readable) %w", length, len(u.Data), ErrUnsupported)
	}
	return u, memory, nil
}

// socket is a copy of one, and where it lies.
func (r *UnfinishedReader) socket(fd int) (at uint64, sock []byte, err error) {
	if at, err = r.memory.Socket(fd); err != nil {
		return 0, nil, err
	}
	sock = make([]byte, r.layout.socketBytes)
	return at, sock, r.memory.Read(at, sock)
}

// A packetMemory is where a packet of a write queue (struct sk_buff) has its bytes.
type packetMemory struct {
	memory    int    // of the socket's buffer
	at        uint64 // behind the room for the IP header
	linear    int    // how many lie there
	fragments []fragment
}

// A fragment is a part of pages.
type fragment struct {
	page   uint64 // struct page
	offset uint64
	length int
}

// eachPacket calls f for each in the write queue of the socket at an address.
func (r *UnfinishedReader) eachPacket(at uint64, sock []byte, f func(*packetMemory) error) error {
	l := &r.layout
	const most = 1 << 12 // packets: a datagram at the smallest MTU has less
	end := at + uint64(l.queue.Offset())
	next := l.queue.Number(sock)
	for range most {
		if next == end {
			return nil
		}
		packet := make([]byte, l.packetBytes)
		if err := r.memory.Read(next, packet); err != nil {
			return err
		}
		next = l.next.Number(packet)
		head := l.head.Number(packet)
		p := &packetMemory{memory: int(l.memory.Number(packet)), at: head + l.transport.Number(packet)}
		p.linear = int(l.data.Number(packet) + l.len.Number(packet) - l.dataLen.Number(packet) - p.at)
		shared := make([]byte, l.sharedBytes)
		if err := r.memory.Read(head+l.end.Number(packet), shared); err != nil {
			return err
		}
		for b := range slices.Chunk(l.fragments.Bytes(shared), l.fragmentBytes) {
			if len(p.fragments) == int(l.count.Number(shared)) {
				break
			}
			p.fragments = append(p.fragments, fragment{l.page.Number(b), l.pageOffset.Number(b), int(l.pageLen.Number(b))})
		}
		if err := f(p); err != nil {
			return err
		}
	}
	return errors.New("unterminated write queue")
}

// data is what a packet has behind the IP header and some bytes more.
func (r *UnfinishedReader) data(p *packetMemory, skip int) ([]byte, error) {
	n := p.linear - skip
	if n < 0 || n > maxData {
		return nil, fmt.Errorf("a corked datagram with a packet of %d bytes %w", p.linear, ErrUnsupported)
	}
	data := make([]byte, n)
	if err := r.memory.Read(p.at+uint64(skip), data); err != nil {
		return nil, err
	}
	for _, f := range p.fragments {
		if f.page%2 != 0 || f.length > maxData { // not the kernel's memory (struct net_iov)
			return nil, fmt.Errorf("a corked datagram in device memory %w", ErrUnsupported)
		}
		piece := make([]byte, f.length)
		if err := r.memory.Read(r.pages.Address(f.page)+f.offset, piece); err != nil {
			return nil, err
		}
		data = append(data, piece...)
	}
	return data, nil
}
