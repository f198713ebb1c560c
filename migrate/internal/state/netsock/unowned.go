package netsock

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	linknet "github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair/sockdiag"
)

// ListUnowned lists the TCP sockets that no process has. The kernel walks its whole hash table, which takes
// milliseconds on a host with much memory. Only the older request covers both address families in one walk.
func ListUnowned() (Unowned, error) {
	const (
		tcpDiagGetSock = 18
		requestBytes   = 60 // struct inet_diag_req (include/uapi/linux/inet_diag.h)
		statesOffset   = 52
	)
	conn, err := sockdiag.Dial()
	if err != nil {
		return nil, fmt.Errorf("listing TCP sockets: %w", err)
	}
	defer conn.Close()
	request := make([]byte, requestBytes)
	binary.NativeEndian.PutUint32(request[statesOffset:], (1<<(unix.BPF_TCP_NEW_SYN_RECV+1)-1)&^(1<<unix.BPF_TCP_LISTEN))
	replies, err := conn.Execute(netlink.Message{Header: netlink.Header{Type: tcpDiagGetSock, Flags: netlink.Request | netlink.Dump}, Data: request})
	if err != nil {
		return nil, fmt.Errorf("listing TCP sockets: %w", err)
	}
	var all Unowned
	for _, reply := range replies {
		if len(reply.Data) < sockdiag.MessageBytes {
			return nil, fmt.Errorf("listing TCP sockets: a reply of %d bytes", len(reply.Data))
		}
		if s := decodeSocket(reply.Data); s != nil {
			all = append(all, s)
		}
	}
	return all, nil
}

// decodeSocket reads a struct inet_diag_msg, unless the socket has an inode.
func decodeSocket(m []byte) *linknet.Socket {
	word := func(at int) uint32 { return binary.NativeEndian.Uint32(m[at:]) }
	if word(68) != 0 {
		return nil
	}
	address := func(at int) net.IP {
		if m[0] == unix.AF_INET {
			return net.IPv4(m[at], m[at+1], m[at+2], m[at+3])
		}
		return slices.Clone(m[at : at+net.IPv6len])
	}
	return &linknet.Socket{
		Family: m[0], State: m[1], Timer: m[2], Retrans: m[3], Expires: word(52), RQueue: word(56), WQueue: word(60), UID: word(64),
		ID: linknet.SocketID{
			SourcePort: binary.BigEndian.Uint16(m[4:]), DestinationPort: binary.BigEndian.Uint16(m[6:]),
			Source: address(8), Destination: address(24), Interface: word(40), Cookie: [2]uint32{word(44), word(48)},
		},
	}
}

// HasClosed reports whether a socket at one of the addresses is closing or in TIME-WAIT. If none is, none can become so while packets are held.
func (all Unowned) HasClosed(addresses []netip.Addr) bool {
	return slices.ContainsFunc(all, func(s *linknet.Socket) bool {
		open := s.State == unix.BPF_TCP_SYN_RECV || s.State == unix.BPF_TCP_ESTABLISHED || s.State == unix.BPF_TCP_CLOSE_WAIT
		return !open && slices.ContainsFunc(addresses, func(a netip.Addr) bool { return a.Unmap().WithZone("") == endpointOf(s.ID.Source, 0).Addr() })
	})
}

// MayHaveOrphans is HasClosed without TIME-WAIT sockets, which have nothing left to send.
func (all Unowned) MayHaveOrphans(addresses []netip.Addr) bool {
	return slices.DeleteFunc(slices.Clone(all), func(s *linknet.Socket) bool { return s.State == unix.BPF_TCP_TIME_WAIT }).HasClosed(addresses)
}
