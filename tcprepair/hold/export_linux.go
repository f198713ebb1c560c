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

// Export takes out the held IPv4 packets and concatenates them for [Import]. It is for a network
// namespace from which no route leads to the address's next host. SYNs are included if syns is set.
func (h *Hold) Export(syns bool) (packets []byte) {
	const most = 64 << 20
	settle()
	for _, p := range h.take() {
		if !p.isIPv6() && p.whole() && (syns || !p.connects()) && len(packets) < most {
			packets = append(packets, p.bytes...)
		}
	}
	return packets
}

// Import delivers exported packets to a local IPv4 address, which replaces their destination.
func Import(packets []byte, to netip.Addr) error {
	var all []packet
	for len(packets) > 0 {
		p, ok := parse(packets)
		if !ok || p.isIPv6() || !p.whole() {
			return errors.New("importing held packets: invalid packet")
		}
		if packets = packets[len(p.bytes):]; p.destination() != to && p.sum() == 0 {
			p.redirect(to)
		}
		if p.destination() == to {
			all = append(all, p)
		}
	}
	sender, err := newSender(firewall.Replayed)
	if err != nil {
		return err
	}
	defer sender.close()
	return sender.deliver(func() (next []packet) {
		next, all = all, nil
		return next
	}, time.Now().Add(deliverFor))
}

// redirect gives a whole IPv4 packet another destination.
func (p *packet) redirect(to netip.Addr) {
	const checksumAt, destinationAt = 10, 16
	p.bytes = slices.Clone(p.bytes)
	copy(p.bytes[destinationAt:], to.AsSlice())
	clear(p.bytes[checksumAt : checksumAt+2])
	binary.BigEndian.PutUint16(p.bytes[checksumAt:], inet.Checksum(p.bytes[:p.at]))
	p.seal()
}
