package survey

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// From include/uapi/linux/inet_diag.h.
const (
	inetDiagReqV2Bytes = 56
	inetDiagMsgBytes   = 72
	inetDiagSKV6Only   = 11 // INET_DIAG_SKV6ONLY

	// Offsets in struct inet_diag_msg.
	idiagState, idiagSport, idiagDport, idiagSrc, idiagDst, idiagInode = 1, 4, 6, 8, 24, 68
)

// A socket is a TCP or UDP socket of the host's network namespace.
type socket struct {
	Port
	inode     uint32 // 0 if no process has it: it is closing, or not accepted yet
	remote    netip.AddrPort
	listening bool
	v6only    bool
}

func hostSockets() (all []socket, err error) {
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return nil, fmt.Errorf("listing sockets: %w", err)
	}
	defer conn.Close()
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		for _, protocol := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
			request := make([]byte, inetDiagReqV2Bytes)
			copy(request, []byte{family, protocol, 0, 0, 0xff, 0xff, 0xff, 0xff}) // in every state
			answers, err := conn.Execute(netlink.Message{Header: netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request | netlink.Dump}, Data: request})
			if err != nil {
				return nil, fmt.Errorf("listing sockets: %w", err)
			}
			for _, m := range answers {
				s, err := parseSocket(m.Data, protocol == unix.IPPROTO_UDP)
				if err != nil {
					return nil, fmt.Errorf("listing sockets: %w", err)
				}
				all = append(all, s)
			}
		}
	}
	return all, nil
}

func parseSocket(data []byte, udp bool) (s socket, err error) {
	if len(data) < inetDiagMsgBytes {
		return s, errors.New("truncated inet_diag message")
	}
	endpoint := func(address, port int) netip.AddrPort {
		a := netip.AddrFrom16([16]byte(data[address:])).Unmap()
		if data[0] == unix.AF_INET {
			a = netip.AddrFrom4([4]byte(data[address:]))
		}
		return netip.AddrPortFrom(a, binary.BigEndian.Uint16(data[port:]))
	}
	s.Port, s.remote = Port{At: endpoint(idiagSrc, idiagSport), UDP: udp}, endpoint(idiagDst, idiagDport)
	s.inode = binary.NativeEndian.Uint32(data[idiagInode:])
	s.listening = data[idiagState] == unix.BPF_TCP_LISTEN || udp && data[idiagState] == unix.BPF_TCP_CLOSE
	attributes, err := netlink.UnmarshalAttributes(data[inetDiagMsgBytes:])
	for _, a := range attributes {
		s.v6only = s.v6only || a.Type == inetDiagSKV6Only && len(a.Data) > 0 && a.Data[0] != 0
	}
	return s, err
}

// Listeners returns the ports that a process listens on.
func Listeners(pid int) (ports []Port, err error) {
	all, err := hostSockets()
	if err != nil {
		return nil, err
	}
	byLink := make(map[string]socket)
	for _, s := range all {
		if s.listening {
			byLink[fmt.Sprintf("socket:[%d]", s.inode)] = s
		}
	}
	held, err := socketsOf(pid, byLink)
	for _, s := range held {
		ports = append(ports, s.Port)
	}
	return ports, err
}
