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
	idiagState, idiagSport, idiagSrc, idiagInode = 1, 4, 8, 68
)

// A socket is a TCP or UDP socket of the host's network namespace.
type socket struct {
	Port
	inode     uint32 // 0 if no process has it: it is closing, or not accepted yet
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
	address := netip.AddrFrom16([16]byte(data[idiagSrc:])).Unmap()
	if data[0] == unix.AF_INET {
		address = netip.AddrFrom4([4]byte(data[idiagSrc:]))
	}
	s.Port = Port{At: netip.AddrPortFrom(address, binary.BigEndian.Uint16(data[idiagSport:])), UDP: udp}
	s.inode = binary.NativeEndian.Uint32(data[idiagInode:])
	s.listening = data[idiagState] == unix.BPF_TCP_LISTEN || udp && data[idiagState] == unix.BPF_TCP_CLOSE
	attributes, err := netlink.UnmarshalAttributes(data[inetDiagMsgBytes:])
	for _, a := range attributes {
		s.v6only = s.v6only || a.Type == inetDiagSKV6Only && len(a.Data) > 0 && a.Data[0] != 0
	}
	return s, err
}
