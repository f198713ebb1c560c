package diag

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// From include/uapi/linux/inet_diag.h.
const (
	inetDiagReqV2Bytes = 56
	inetDiagMsgBytes   = 72
	inetDiagSKV6Only   = 11 // INET_DIAG_SKV6ONLY

	// Offsets in struct inet_diag_msg.
	idiagState, idiagSport, idiagDport, idiagSrc, idiagDst, idiagIf, idiagInode = 1, 4, 6, 8, 24, 40, 68
)

// AllStates selects sockets in any state.
const AllStates = 1<<32 - 1

// FirstEphemeralPort is the default start of net.ipv4.ip_local_port_range. UDP sockets from there on count as clients.
const FirstEphemeralPort = 32768

// HostPorts belong to daemons that listen on all addresses of most hosts: SSH, DHCP clients, rpcbind, NTP, mDNS and LLMNR.
var HostPorts = []uint16{22, 68, 111, 123, 546, 5353, 5355}

// Inet is a TCP or UDP socket. IPv4-mapped addresses are unmapped.
type Inet struct {
	Local, Remote netip.AddrPort
	Inode         uint32 // 0 if no process has it: it is closing, or not accepted yet
	Device        int    // the index of the device that it is bound to, or 0
	UDP           bool
	Listening     bool // for UDP: not connected
	V6Only        bool
}

// InetRequest returns a struct inet_diag_req_v2 without a socket ID. states has a bit for each TCP state.
func InetRequest(family, protocol byte, states uint32) []byte {
	request := make([]byte, inetDiagReqV2Bytes)
	request[0], request[1] = family, protocol
	binary.NativeEndian.PutUint32(request[4:], states)
	return request
}

// ListInet returns all TCP and UDP sockets.
func ListInet() (all []Inet, err error) {
	conn, err := Dial()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		for _, protocol := range []byte{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
			replies, err := Dump(conn, InetRequest(family, protocol, AllStates))
			if err != nil {
				return nil, fmt.Errorf("listing sockets: %w", err)
			}
			for _, m := range replies {
				s, err := ParseInet(m.Data, protocol)
				if err != nil {
					return nil, fmt.Errorf("listing sockets: %w", err)
				}
				all = append(all, s)
			}
		}
	}
	return all, nil
}

// ParseInet reads a struct inet_diag_msg and its attributes.
func ParseInet(data []byte, protocol byte) (s Inet, err error) {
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
	s.Local, s.Remote, s.UDP = endpoint(idiagSrc, idiagSport), endpoint(idiagDst, idiagDport), protocol == unix.IPPROTO_UDP
	s.Inode, s.Device = binary.NativeEndian.Uint32(data[idiagInode:]), int(binary.NativeEndian.Uint32(data[idiagIf:]))
	s.Listening = data[idiagState] == unix.BPF_TCP_LISTEN || s.UDP && data[idiagState] == unix.BPF_TCP_CLOSE
	attributes, err := netlink.UnmarshalAttributes(data[inetDiagMsgBytes:])
	for _, a := range attributes {
		s.V6Only = s.V6Only || a.Type == inetDiagSKV6Only && len(a.Data) > 0 && a.Data[0] != 0
	}
	return s, err
}

// IsWildcardServer reports a server that listens on all addresses, unless it has one of the HostPorts.
func (s *Inet) IsWildcardServer() bool {
	port := s.Local.Port()
	return s.Listening && s.Local.Addr().IsUnspecified() && (!s.UDP || port < FirstEphemeralPort) && !slices.Contains(HostPorts, port)
}
