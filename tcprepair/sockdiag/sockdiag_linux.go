// Package sockdiag asks the kernel for one end of a TCP connection, and has it ended, by addresses and ports (sock_diag(7)).
package sockdiag

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/diag"
)

const info = 2 // INET_DIAG_INFO (include/uapi/linux/inet_diag.h)

// MessageBytes come before the attributes of an answer (struct inet_diag_msg).
const MessageBytes = 72

// An End is this host's one of a connection.
type End struct {
	Local, Remote netip.AddrPort
	Device        uint32 // that it is bound to; 0: none
}

// Dial opens a connection to the kernel. It is of the calling thread's network namespace.
func Dial() (*netlink.Conn, error) { return diag.Dial() }

// request is struct inet_diag_req_v2.
func (e End) request() []byte {
	local, remote := e.Local.Addr().Unmap(), e.Remote.Addr().Unmap()
	r := diag.InetRequest(unix.AF_INET6, unix.IPPROTO_TCP, diag.AllStates)
	if local.Is4() {
		r[0] = unix.AF_INET
	}
	r[2] = 1 << (info - 1) // of a connection, and what is special about it
	// struct inet_diag_sockid: ports, addresses of 16 bytes each, device, cookie.
	binary.BigEndian.PutUint16(r[8:], e.Local.Port())
	binary.BigEndian.PutUint16(r[10:], e.Remote.Port())
	copy(r[12:28], local.AsSlice())
	copy(r[28:44], remote.AsSlice())
	binary.NativeEndian.PutUint32(r[44:], e.Device)
	const noCookie = 1<<64 - 1 // INET_DIAG_NOCOOKIE, twice
	binary.NativeEndian.PutUint64(r[48:], noCookie)
	return r
}

// Ask asks for one: struct inet_diag_msg with its attributes. It is looked up by its addresses and ports, as a packet's socket
// is, so a listener that a new connection would come to is told where there is none. Without that either it is nil.
func Ask(conn *netlink.Conn, e End) ([]byte, error) {
	reply, err := diag.Query(conn, e.request())
	switch {
	case errors.Is(err, unix.ENOENT):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("querying the connection between %v and %v: %w", e.Local, e.Remote, err)
	case len(reply) < MessageBytes:
		return nil, fmt.Errorf("querying the connection between %v and %v: truncated reply", e.Local, e.Remote)
	}
	return reply, nil
}

// Destroy has the kernel let go of one, and reset it, if it is in one of some states (include/net/tcp_states.h). Not all kernels can do
// that (CONFIG_INET_DIAG_DESTROY).
func Destroy(conn *netlink.Conn, e End, states ...uint8) error {
	m, err := Ask(conn, e)
	if err != nil || m == nil || !slices.Contains(states, m[1]) {
		return err
	}
	request := e.request()
	copy(request[48:], m[44:52]) // the cookie: no other socket is meant, and the listener least of all
	return end(conn, request)
}

// DestroyOrphans does that for all at some addresses of this host that have been closed, and have not heard the last of their peers.
// It returns how many it has found.
func DestroyOrphans(conn *netlink.Conn, at []netip.Addr) (found int, err error) {
	const closed = 1<<unix.BPF_TCP_FIN_WAIT1 | 1<<unix.BPF_TCP_FIN_WAIT2 | 1<<unix.BPF_TCP_CLOSING | 1<<unix.BPF_TCP_LAST_ACK
	const idAt = 4 // of struct inet_diag_msg
	var errs []error
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		request := diag.InetRequest(family, unix.IPPROTO_TCP, closed)
		all, err := diag.Dump(conn, request)
		errs = append(errs, err)
		for _, m := range all {
			if s, err := diag.ParseInet(m.Data, unix.IPPROTO_TCP); err != nil {
				errs = append(errs, err)
			} else if s.Inode == 0 && slices.Contains(at, s.Local.Addr()) {
				copy(request[8:], m.Data[idAt:])
				errs = append(errs, end(conn, request))
				found++
			}
		}
	}
	return found, errors.Join(errs...)
}

func end(conn *netlink.Conn, request []byte) error {
	_, err := conn.Execute(netlink.Message{Header: netlink.Header{Type: unix.SOCK_DESTROY, Flags: netlink.Request | netlink.Acknowledge}, Data: request})
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("destroying a connection: %w", err)
	}
	return nil
}
