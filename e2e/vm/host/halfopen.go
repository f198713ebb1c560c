package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// unroutable is the mark of sockets whose packets do not leave the client.
const unroutable = 1

func dropMarked() error {
	rule := netlink.NewRule()
	rule.Mark, rule.Type = unroutable, unix.FR_ACT_BLACKHOLE
	return netlink.RuleAdd(rule)
}

// BeginHandshakes opens a connection to each listener whose last acknowledgement does not arrive: it is established
// for the client and half-open for the server.
func (c *Client) BeginHandshakes(bool, *bool) error {
	for _, port := range []int{plainPort, multipathPort} {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			return err
		}
		c.halfOpen = append(c.halfOpen, fd)
		// The filter hides the SYN-ACK until the mark is set. The server retransmits it.
		dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
		if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll); err != nil {
			return err
		}
		if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: serviceAddress.As4(), Port: port}); !errors.Is(err, unix.EINPROGRESS) {
			return fmt.Errorf("connecting: %w", err)
		}
		err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, unroutable), unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0))
		if err != nil {
			return err
		}
	}
	return await(context.Background(), func() (err error) {
		for _, fd := range c.halfOpen {
			_, unconnected := unix.Getpeername(fd)
			err = errors.Join(err, unconnected)
		}
		return err
	})
}

// FinishHandshakes makes a request on each of those connections. Await reports the results.
func (c *Client) FinishHandshakes(bool, *bool) error {
	for _, fd := range c.halfOpen {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, 0); err != nil {
			return err
		}
		file := os.NewFile(uintptr(fd), "half-open")
		conn, err := net.FileConn(file)
		if err := errors.Join(err, file.Close()); err != nil {
			return err
		}
		c.requestOnce("half-open", func() (net.Conn, error) { return conn, nil })
	}
	c.halfOpen = nil
	return nil
}
