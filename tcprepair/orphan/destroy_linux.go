package orphan

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/sockdiag"
)

// Ends are those of a connection.
type Ends struct {
	Local  netip.AddrPort `json:"local"`
	Remote netip.AddrPort `json:"remote"`
}

// Destroy has this host forget connections that their programs have closed, as far as there are any of these ends. The peers are sent
// resets: what the host sends must be dropped.
func Destroy(all []Ends) (err error) {
	if len(all) == 0 {
		return nil
	}
	conn, err := sockdiag.Dial()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	for _, e := range all {
		err = errors.Join(err, sockdiag.Destroy(conn, sockdiag.End{Local: e.Local, Remote: e.Remote},
			uint8(tcprepair.FinWait1), uint8(tcprepair.FinWait2), uint8(tcprepair.LastAck), uint8(tcprepair.Closing)))
	}
	return err
}

// DestroyAt does that for all at some addresses. A kernel that would keep them for ever then is not asked: errors.ErrUnsupported.
func DestroyAt(addresses []netip.Addr) error {
	if len(addresses) == 0 {
		return nil
	}
	if err := canDestroy(); err != nil {
		return err
	}
	conn, err := sockdiag.Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	// One whose FIN is acknowledged meanwhile is replaced by a smaller socket (tcp_time_wait, net/ipv4/tcp_minisocks.c), which escapes.
	const passes = 5
	for range passes {
		if found, err := sockdiag.DestroyOrphans(conn, addresses); found == 0 || err != nil {
			return err
		}
	}
	return nil
}

// canDestroy tries it with a connection of our own. Some kernels before Linux 6.11 only empty the queues of one that was closed, and keep it
// for ever (tcp_abort, net/ipv4/tcp.c).
func canDestroy() error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		return err
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		return err
	}
	deaf := func(fd uintptr) {
		drop := []unix.SockFilter{{Code: unix.BPF_RET | unix.BPF_K}}
		err = errors.Join(unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: 1, Filter: &drop[0]}),
			unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}))
	}
	raw, rawErr := client.(*net.TCPConn).SyscallConn()
	if rawErr == nil {
		rawErr = raw.Control(deaf)
	}
	ends := Ends{Local: l.Addr().(*net.TCPAddr).AddrPort(), Remote: client.LocalAddr().(*net.TCPAddr).AddrPort()}
	if err := errors.Join(rawErr, err, server.Close(), Destroy([]Ends{ends})); err != nil {
		return err
	}
	conn, err := sockdiag.Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	left, err := sockdiag.Ask(conn, sockdiag.End{Local: ends.Local, Remote: ends.Remote})
	if err == nil && left != nil && tcprepair.State(left[1]) != tcprepair.Listen {
		err = fmt.Errorf("this kernel cannot destroy orphaned connections: %w", errors.ErrUnsupported)
	}
	return err
}
