package pathprobe

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/firewall"
)

// A tap sends and receives probes on one device. It is bound to one protocol, so
// it sees packets only after the device's ingress filters have let them through.
type tap struct {
	fd      int
	address unix.SockaddrLinklayer
	mac     net.HardwareAddr
}

// openTap listens for packets that have the IP version of like, and a nonce. The
// tap must be closed even after an error.
func openTap(device string, like []byte, n nonce) (*tap, error) {
	t := &tap{fd: -1}
	link, err := netlink.LinkByName(device)
	if err != nil {
		return t, fmt.Errorf("looking up %s: %w", device, err)
	}
	protocol, at := uint16(unix.ETH_P_IP), uint32(ipv4Bytes+udpBytes)
	if like[0]>>4 == 6 {
		protocol, at = unix.ETH_P_IPV6, ipv6Bytes+udpBytes
	}
	t.address = unix.SockaddrLinklayer{Protocol: bits.ReverseBytes16(protocol), Ifindex: link.Attrs().Index}
	t.mac = link.Attrs().HardwareAddr
	const load, equal = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	filter := []unix.SockFilter{
		{Code: load, K: at},
		{Code: equal, K: binary.BigEndian.Uint32(n[:]), Jf: 3},
		{Code: load, K: at + 4},
		{Code: equal, K: binary.BigEndian.Uint32(n[4:]), Jf: 1},
		{Code: unix.BPF_RET, K: 1},
		{Code: unix.BPF_RET, K: 0},
	}
	if t.fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0); err == nil {
		err = errors.Join(
			unix.SetsockoptSockFprog(t.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}),
			unix.Bind(t.fd, &t.address))
	}
	if err != nil {
		return t, fmt.Errorf("opening a packet socket on %s: %w", device, err)
	}
	return t, nil
}

// close does not wait, because the kernel takes an RCU grace period over it.
func (t *tap) close() {
	if t.fd >= 0 {
		go unix.Close(t.fd)
	}
}

func (t *tap) send(packet []byte, to net.HardwareAddr) error {
	const copies = 3 // a lossy link is not a blocked one
	address := t.address
	address.Halen = uint8(copy(address.Addr[:], to))
	for range copies {
		if err := unix.Sendto(t.fd, packet, 0, &address); err != nil && !errors.Is(err, unix.ENOBUFS) {
			return fmt.Errorf("sending a probe: %w", err)
		}
	}
	return nil
}

// receive reports whether a probe has arrived. The peer has already said that it
// sent some, so the wait only covers reordering.
func (t *tap) receive() bool {
	const waitMS = 100
	for {
		fds := []unix.PollFd{{Fd: int32(t.fd), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, waitMS); !errors.Is(err, unix.EINTR) {
			return fds[0].Revents&unix.POLLIN != 0
		}
	}
}

// sendUntracked sends a packet through the host's output chains, bypassing conntrack.
func sendUntracked(to netip.Addr, packet []byte) error {
	domain, address := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Addr: to.As16()})
	if to.Is4() {
		domain, address = unix.AF_INET, &unix.SockaddrInet4{Addr: to.As4()}
	}
	fd, err := unix.Socket(domain, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PRIORITY, firewall.Untracked); err != nil {
		return err
	}
	return unix.Sendto(fd, packet, 0, address)
}
