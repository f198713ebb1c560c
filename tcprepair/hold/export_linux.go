package hold

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/internal/firewall"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// Export takes out the held packets and concatenates them for [Edit], [Replay] and [Send]. It is for a network
// namespace from which no route leads to the address's next host. SYNs are included if syns is set.
func (h *Hold) Export(syns bool) (packets []byte) {
	const most = 64 << 20
	settle()
	for _, p := range h.take() {
		if p.whole() && (syns || !p.connects()) && len(packets) < most {
			packets = append(packets, p.bytes...)
		}
	}
	return packets
}

func parseExported(packets []byte) (all []packet, err error) {
	for len(packets) > 0 {
		p, ok := parse(packets)
		if !ok || !p.whole() || p.protocol != protocolTCP && p.protocol != protocolUDP {
			return nil, errors.New("importing held packets: invalid packet")
		}
		all, packets = append(all, p), packets[len(p.bytes):]
	}
	return all, nil
}

// A Header is the addressing of an exported packet.
type Header struct {
	From, To netip.AddrPort
	UDP      bool
	SYN      bool // it opens a TCP connection
}

// Edit returns the exported packets that f accepts, with the endpoints that it has set.
func Edit(packets []byte, f func(*Header) bool) (edited []byte, err error) {
	all, err := parseExported(packets)
	for _, p := range all {
		before := p.header()
		after := before
		switch {
		case !f(&after):
		case after == before:
			edited = append(edited, p.bytes...)
		case p.intact() && after.From.Addr().Is6() == p.isIPv6() && after.To.Addr().Is6() == p.isIPv6():
			p.readdress(after)
			edited = append(edited, p.bytes...)
		}
	}
	return edited, err
}

// Import delivers exported packets to a local address, which replaces their destination.
func Import(packets []byte, to netip.Addr) error {
	packets, err := Edit(packets, func(h *Header) bool {
		h.To = netip.AddrPortFrom(to, h.To.Port())
		return true
	})
	return errors.Join(err, Replay(packets))
}

// Replay delivers exported packets to the sockets of this host.
func Replay(packets []byte) error { return sendExported(packets, firewall.Replayed) }

// Send routes exported packets to the host that has their destination, without tracking them here.
func Send(packets []byte) error { return sendExported(packets, firewall.Untracked) }

func sendExported(packets []byte, priority int) error {
	all, err := parseExported(packets)
	if len(all) == 0 {
		return err
	}
	sender, err := newSender(priority)
	if err != nil {
		return err
	}
	defer sender.close()
	return sender.deliver(func() (next []packet) {
		next, all = all, nil
		return next
	}, time.Now().Add(deliverFor))
}

// addresses returns the source and the destination in the IP header.
func (p *packet) addresses() (from, to []byte) {
	if p.isIPv6() {
		return p.bytes[8:24], p.bytes[24:40]
	}
	return p.bytes[12:16], p.bytes[16:20]
}

func (p *packet) header() Header {
	end := func(address []byte, portAt int) netip.AddrPort {
		a, _ := netip.AddrFromSlice(address)
		return netip.AddrPortFrom(a, binary.BigEndian.Uint16(p.bytes[p.at+portAt:]))
	}
	from, to := p.addresses()
	return Header{From: end(from, 0), To: end(to, 2), UDP: p.protocol == protocolUDP, SYN: p.connects()}
}

// intact reports a whole packet whose checksum is right, or a datagram without one.
func (p *packet) intact() bool {
	const checksumAt = 6
	return p.sum() == 0 || p.protocol == protocolUDP && binary.BigEndian.Uint16(p.bytes[p.at+checksumAt:]) == 0
}

// readdress gives a whole packet other endpoints.
func (p *packet) readdress(h Header) {
	const checksumAt = 10
	p.bytes = slices.Clone(p.bytes)
	from, to := p.addresses()
	copy(from, h.From.Addr().AsSlice())
	copy(to, h.To.Addr().AsSlice())
	binary.BigEndian.PutUint16(p.bytes[p.at:], h.From.Port())
	binary.BigEndian.PutUint16(p.bytes[p.at+2:], h.To.Port())
	if !p.isIPv6() {
		clear(p.bytes[checksumAt : checksumAt+2])
		binary.BigEndian.PutUint16(p.bytes[checksumAt:], inet.Checksum(p.bytes[:p.at]))
	}
	p.seal()
}
