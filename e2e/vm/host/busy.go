package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

// Ports of the busy server. Go programs listen with MPTCP unless they say otherwise.
const (
	plainPort = 7400 + iota
	multipathPort
	datagramPort
)

// queued is how many connections the server leaves in each accept queue.
const queued = 3

func endpoint(port uint16) string { return netip.AddrPortFrom(serviceAddress, port).String() }

// busyServer moves a server to the older kernel and back, while a client keeps connecting to it.
func busyServer(ctx context.Context, c *cluster) (err error) {
	if _, err := c.api.AddAddress(ctx, api.AddressRequest{Address: netip.PrefixFrom(serviceAddress, prefixBits).String(), Host: newer}); err != nil {
		return err
	}
	p, err := c.start(newer, "", Command{"/", []string{program("e2e/vm/host"), "serve"}})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.kill()) }()
	client, err := dial(ctx, clientAddress)
	if err != nil {
		return err
	}
	if err := client.Call("Client.Start", true, nil); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, client.Call("Client.Stop", true, nil)) }()
	for range 2 {
		if err := client.Call("Client.Await", true, nil); err != nil {
			return fmt.Errorf("with the server on %s: %w", p.host, err)
		}
		if p.host == older { // only the newer kernel can restore a handshake that never completes
			if err := client.Call("Client.BeginHandshakes", true, nil); err != nil {
				return err
			}
		}
		if err := p.move(ctx); err != nil {
			return err
		}
		if err := client.Call("Client.FinishHandshakes", true, nil); err != nil {
			return err
		}
	}
	return client.Call("Client.Await", true, nil)
}

// served numbers the server's answers.
var served atomic.Int64

// serve answers each line and each datagram with its text and the next number.
func serve() error {
	var datagrams net.PacketConn
	err := await(context.Background(), func() (err error) { // until the host has the address
		datagrams, err = net.ListenPacket("udp4", endpoint(datagramPort))
		return err
	})
	if err != nil {
		return err
	}
	failed := make(chan error)
	go func() { failed <- answerDatagrams(datagrams) }()
	for _, port := range []uint16{multipathPort, plainPort} {
		var config net.ListenConfig
		config.SetMultipathTCP(port == multipathPort)
		listener, err := config.Listen(context.Background(), "tcp4", endpoint(port))
		if err != nil {
			return err
		}
		go func() { failed <- acceptLate(listener.(*net.TCPListener)) }()
	}
	return <-failed
}

func answerDatagrams(conn net.PacketConn) error {
	for buffer := make([]byte, 100); ; {
		n, from, err := conn.ReadFrom(buffer)
		if err == nil {
			_, err = conn.WriteTo(fmt.Appendf(nil, "%s %d\n", buffer[:n], served.Add(1)), from)
		}
		if err != nil {
			return err
		}
	}
}

// linger is how long the server leaves a short queue alone. A source freezes it sooner than that, unless
// the destination needs empty queues.
const linger = time.Second

// acceptLate accepts a connection when enough others wait behind it, or when no more are coming.
func acceptLate(listener *net.TCPListener) error {
	raw, err := listener.SyscallConn()
	if err != nil {
		return err
	}
	for moved := time.Now(); ; {
		var info *unix.TCPInfo
		if failed := raw.Control(func(fd uintptr) { info, err = unix.GetsockoptTCPInfo(int(fd), unix.SOL_TCP, unix.TCP_INFO) }); failed != nil || err != nil {
			return errors.Join(failed, err)
		}
		if info.Unacked > queued { // of a listener, the length of its queue
			moved = time.Now()
		} else if info.Unacked == 0 || time.Since(moved) < linger {
			<-time.After(20 * time.Millisecond)
			continue
		}
		conn, err := listener.Accept()
		if err != nil {
			return err
		}
		go answerLines(conn)
	}
}

// answerLines closes first after a last line, which leaves a TIME-WAIT socket. The client reports any error.
func answerLines(conn net.Conn) {
	defer conn.Close()
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		if _, err := fmt.Fprintf(conn, "%s %d\n", lines.Text(), served.Add(1)); err != nil || strings.HasPrefix(lines.Text(), last) {
			return
		}
	}
}

// last begins the only line of a short connection.
const last = "last-"
