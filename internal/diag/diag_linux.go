// Package diag is the client of sock_diag(7), for all address families. It sees the calling thread's network namespace, and has no state.
package diag

import (
	"fmt"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Dial opens a connection for [Query] and [Dump].
func Dial() (*netlink.Conn, error) {
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return nil, fmt.Errorf("opening sock_diag: %w", err)
	}
	return conn, nil
}

// Query returns the description of the one socket that a request names.
func Query(conn *netlink.Conn, request []byte) ([]byte, error) {
	replies, err := execute(conn, request, 0)
	if err != nil {
		return nil, err
	}
	if len(replies) != 1 {
		return nil, fmt.Errorf("got %d replies, expected 1", len(replies))
	}
	return replies[0].Data, nil
}

// Dump returns all sockets that match a request. The kernel replies in parts, and can skip a socket if another one
// is closed meanwhile.
func Dump(conn *netlink.Conn, request []byte) ([]netlink.Message, error) {
	return execute(conn, request, netlink.Dump)
}

func execute(conn *netlink.Conn, request []byte, flags netlink.HeaderFlags) ([]netlink.Message, error) {
	return conn.Execute(netlink.Message{Header: netlink.Header{Type: unix.SOCK_DIAG_BY_FAMILY, Flags: netlink.Request | flags}, Data: request})
}
