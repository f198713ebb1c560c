package pathprobe

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// A nonce identifies the probes of one side. It follows the UDP header.
type nonce [8]byte

const (
	ipv4Bytes = 20
	ipv6Bytes = 40
	udpBytes  = 8
	tcpBytes  = 20

	discardPort = 9 // RFC 863
)

// ipPacket has a hop limit of 1, so no router passes it on.
func ipPacket(from, to netip.Addr, protocol byte, payload []byte) []byte {
	if from.Is6() {
		header := binary.BigEndian.AppendUint16([]byte{0x60, 0, 0, 0}, uint16(len(payload)))
		return slices.Concat(header, []byte{protocol, 1}, from.AsSlice(), to.AsSlice(), payload)
	}
	header := binary.BigEndian.AppendUint16([]byte{0x45, 0}, uint16(ipv4Bytes+len(payload)))
	header = slices.Concat(header, []byte{0, 0, 0, 0, 1, protocol, 0, 0}, from.AsSlice(), to.AsSlice())
	binary.BigEndian.PutUint16(header[10:], inet.Checksum(header))
	return append(header, payload...)
}

// probePacket is a datagram with a nonce. In IPv4 it is padded to size.
func probePacket(from, to netip.Addr, n nonce, size int) []byte {
	udp := make([]byte, max(udpBytes+len(n), size-ipv4Bytes))
	binary.BigEndian.PutUint16(udp[0:], discardPort)
	binary.BigEndian.PutUint16(udp[2:], discardPort)
	binary.BigEndian.PutUint16(udp[4:], uint16(len(udp)))
	copy(udp[udpBytes:], n[:])
	sum := inet.Checksum(from.AsSlice(), to.AsSlice(), []byte{0, unix.IPPROTO_UDP}, udp[4:6], udp)
	binary.BigEndian.PutUint16(udp[6:], cmp.Or(sum, 0xffff))
	return ipPacket(from, to, unix.IPPROTO_UDP, udp)
}

// inertSegment looks like a part of a connection to a firewall rule. Its header
// length is zero, so any TCP stack discards it.
func inertSegment(from, to netip.AddrPort) []byte {
	const flagsAt, ack = 13, 0x10
	tcp := make([]byte, tcpBytes)
	binary.BigEndian.PutUint16(tcp[0:], from.Port())
	binary.BigEndian.PutUint16(tcp[2:], to.Port())
	tcp[flagsAt] = ack
	return ipPacket(from.Addr(), to.Addr(), unix.IPPROTO_TCP, tcp)
}
