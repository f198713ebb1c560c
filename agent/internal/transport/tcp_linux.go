package transport

import (
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sys/unix"
)

// pageSilence is how long data may stay unacknowledged, or the peer's window closed. By default, a host that
// is cut off is noticed after a quarter of an hour (tcp(7), tcp_retries2), and a process would be frozen as long.
const pageSilence = 10 * time.Second

// limitSilence makes a connection fail after pageSilence.
func limitSilence(conn net.Conn) error {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return fmt.Errorf("%T is not a TCP connection", conn)
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	var optErr error
	err = raw.Control(func(fd uintptr) {
		optErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(pageSilence.Milliseconds()))
	})
	if err := errors.Join(err, optErr); err != nil {
		return fmt.Errorf("setting TCP timeouts: %w", err)
	}
	// The side that only reads needs keepalive probes.
	return tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: pageSilence / 2, Interval: time.Second, Count: 5})
}
