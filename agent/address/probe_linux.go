package address

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/inet"
)

// ErrInUse means that another machine answers for an address.
var ErrInUse = errors.New("in use by another machine")

const (
	probeCount = 3
	probeWait  = 100 * time.Millisecond
)

// Probe returns ErrInUse if another machine answers for an address that this host does not have. It uses ARP or NDP for an
// address in a local subnet. For a routed address it uses ICMP echo, since cloud networks answer ARP for unused addresses too.
func Probe(p netip.Prefix) error {
	device, err := deviceOf(p)
	if err != nil {
		return fmt.Errorf("address %s: %w", p, err)
	}
	var q probe
	switch link := device.Attrs(); {
	case p.IsSingleIP() || len(link.HardwareAddr) != ethernetBytes || link.RawFlags&unix.IFF_NOARP != 0:
		q = echoProbe(p.Addr())
	case p.Addr().Is4():
		q = arpProbe(link, p.Addr())
	default:
		q = ndpProbe(link, p.Addr())
	}
	evidence, err := q.run()
	if err != nil {
		return fmt.Errorf("probing %s: %w", p.Addr(), err)
	}
	if evidence != "" {
		return fmt.Errorf("%s is %w (%s)", p.Addr(), ErrInUse, evidence)
	}
	return nil
}

// A probe is a request that only the owner of an address answers.
type probe struct {
	domain, kind, protocol int
	to                     unix.Sockaddr
	request                []byte
	// match describes a packet that answers the request, and returns "" for any other.
	match func(packet []byte) string
}

func (q probe) run() (evidence string, err error) {
	fd, err := unix.Socket(q.domain, q.kind|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, q.protocol)
	if err != nil {
		return "", err
	}
	defer unix.Close(fd)
	switch q.domain {
	case unix.AF_PACKET:
		err = unix.Bind(fd, q.to)
	case unix.AF_INET6:
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_HOPS, 255) // RFC 4861, section 7.1.1
	}
	for n := 0; n < probeCount && err == nil && evidence == ""; n++ {
		if err = unix.Sendto(fd, q.request, 0, q.to); err == nil {
			evidence, err = q.await(fd)
		}
	}
	// A missing or blackhole route, a link that is down or a firewall rule: no machine can answer.
	unreachable := []unix.Errno{unix.ENETUNREACH, unix.EHOSTUNREACH, unix.EINVAL, unix.EACCES, unix.ENETDOWN, unix.EPERM}
	if errno, ok := errors.AsType[unix.Errno](err); ok && slices.Contains(unreachable, errno) {
		return "", nil
	}
	return evidence, err
}

func (q probe) await(fd int) (string, error) {
	packet := make([]byte, 256)
	for deadline := time.Now().Add(probeWait); time.Now().Before(deadline); {
		n, err := unix.Read(fd, packet)
		if errors.Is(err, unix.EAGAIN) {
			_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, int(max(1, time.Until(deadline).Milliseconds())))
		} else if err == nil {
			if evidence := q.match(packet[:n]); evidence != "" {
				return evidence, nil
			}
		}
		if err != nil && !errors.Is(err, unix.EINTR) {
			return "", err
		}
	}
	return "", nil
}

// arpProbe has the sender address 0.0.0.0, so it changes no ARP cache (RFC 5227, section 2.1.1).
func arpProbe(link *netlink.LinkAttrs, a netip.Addr) probe {
	const operationRequest = 1
	request := arpPacket(operationRequest, link.HardwareAddr, a)
	clear(request[arpSender:][:net.IPv4len])
	return probe{
		domain: unix.AF_PACKET, kind: unix.SOCK_DGRAM, request: request,
		to: &unix.SockaddrLinklayer{Protocol: bigEndian(unix.ETH_P_ARP), Ifindex: link.Index, Halen: ethernetBytes, Addr: broadcast},
		match: func(p []byte) string {
			if len(p) < len(request) || !bytes.HasPrefix(p[arpSender:], a.AsSlice()) {
				return ""
			}
			return fmt.Sprintf("%s answers ARP on %s", net.HardwareAddr(p[arpSender-ethernetBytes:arpSender]), link.Name)
		},
	}
}

// ndpProbe is a neighbour solicitation to the solicited-node multicast group (RFC 4861, section 4.3).
func ndpProbe(link *netlink.LinkAttrs, a netip.Addr) probe {
	const sourceLinkLayer, targetLinkLayer, target, options = 1, 2, 8, 24
	group := netip.MustParseAddr("ff02::1:ff00:0").As16()
	copy(group[13:], a.AsSlice()[13:])
	return probe{
		domain: unix.AF_INET6, kind: unix.SOCK_RAW, protocol: unix.IPPROTO_ICMPV6,
		to:      &unix.SockaddrInet6{Addr: group, ZoneId: uint32(link.Index)},
		request: slices.Concat([]byte{neighbourSolicitation, 0, 0, 0, 0, 0, 0, 0}, a.AsSlice(), []byte{sourceLinkLayer, 1}, []byte(link.HardwareAddr)),
		match: func(p []byte) string {
			if len(p) < options || p[0] != neighbourAdvertisement || !bytes.Equal(p[target:options], a.AsSlice()) {
				return ""
			}
			owner := "it"
			if hardware, ok := bytes.CutPrefix(p[options:], []byte{targetLinkLayer, 1}); ok && len(hardware) >= ethernetBytes {
				owner = net.HardwareAddr(hardware[:ethernetBytes]).String()
			}
			return owner + " answers NDP on " + link.Name
		},
	}
}

// echoProbe is a ping (RFC 792; RFC 4443, section 4). A random token fills the identifier, sequence number and data.
func echoProbe(a netip.Addr) probe {
	const request4, reply4, request6, reply6 = 8, 0, 128, 129
	token := []byte(rand.Text())
	q := probe{
		domain: unix.AF_INET6, kind: unix.SOCK_RAW, protocol: unix.IPPROTO_ICMPV6,
		to: &unix.SockaddrInet6{Addr: a.As16()}, request: append([]byte{request6, 0, 0, 0}, token...),
	}
	reply := byte(reply6)
	if a.Is4() {
		q.domain, q.protocol, q.to, q.request[0], reply = unix.AF_INET, unix.IPPROTO_ICMP, &unix.SockaddrInet4{Addr: a.As4()}, request4, reply4
		binary.BigEndian.PutUint16(q.request[2:], inet.Checksum(q.request))
	}
	q.match = func(p []byte) string {
		// An ICMP error quotes the token too, but after the type of the request.
		if len(p) < len(q.request) || !bytes.HasSuffix(p, token) || p[len(p)-len(q.request)] != reply {
			return ""
		}
		return "it answers ping"
	}
	return q
}
