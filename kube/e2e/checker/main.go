// Command checker is a client, by default of Redis, that verifies every reply, and exits with 1 at the first error.
// It prints a line whenever all its connections have made progress.
package main

import (
	"cmp"
	"crypto/rand"
	"flag"
	"fmt"
	"log"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

var (
	connections = flag.Int("connections", 1, "lasting connections to each address")
	churn       = flag.Bool("churn", false, "also keep opening short connections to the first address")
	churnAll    = flag.Bool("churn-all", false, "the same for all addresses")
	echoAt      = flag.String("echo", "", "only answer datagrams at this address")
	delay       = flag.Duration("delay", 0, "before the answer to a datagram")
	size        = flag.Int("size", 1, "least bytes of a datagram")
	port        = flag.Int("port", 0, "the local port of a single connection")
	watched     = flag.String("watch", "", "a file to copy to /tmp/events whenever it is replaced")
	pause       = flag.Duration("pause", 20*time.Millisecond, "between the requests of a connection")
)

func main() {
	flag.Parse()
	if *echoAt != "" {
		log.Fatal(echo(*echoAt))
	}
	if *watched != "" {
		go func() { log.Fatal(watch(*watched)) }()
	}
	var counts []*atomic.Int64
	start := func(address string, lasting bool) {
		count := new(atomic.Int64)
		counts = append(counts, count)
		go func() { log.Fatalf("error: %s: %v", address, run(address, lasting, count)) }()
	}
	for i, address := range flag.Args() {
		for range *connections {
			start(address, true)
		}
		if *churnAll || *churn && i == 0 {
			start(address, false)
		}
	}
	for round := 1; ; round++ {
		for _, count := range counts {
			count.Store(0)
		}
		for slices.ContainsFunc(counts, func(c *atomic.Int64) bool { return c.Load() == 0 }) {
			<-time.After(200 * time.Millisecond)
		}
		fmt.Fprintln(os.Stdout, "ready", round)
	}
}

func run(address string, lasting bool, count *atomic.Int64) error {
	for request, started := requester(address, lasting), false; request != nil; <-time.After(*pause) {
		if err := request(); err == nil {
			started = true
			count.Add(1)
		} else if started {
			return err
		}
	}
	dialer := net.Dialer{Timeout: time.Second}
	if *port != 0 {
		dialer.LocalAddr, dialer.Control = &net.TCPAddr{Port: *port}, sharePort
	}
	conn, err := dialer.Dial("tcp", address)
	for ; err != nil; conn, err = dialer.Dial("tcp", address) { // the server may still be starting
		<-time.After(100 * time.Millisecond)
	}
	for key, n := rand.Text(), 1; ; n++ {
		if err := exchange(conn, key, n); err != nil {
			return err
		}
		count.Add(1)
		if <-time.After(*pause); lasting {
			continue
		}
		conn.Close()
		if conn, err = net.Dial("tcp", address); err != nil {
			return err
		}
	}
}

func sharePort(_, _ string, c syscall.RawConn) (err error) {
	failed := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1) })
	return cmp.Or(failed, err)
}

// exchange increments a counter, and has a text echoed that sometimes fills several segments.
func exchange(conn net.Conn, key string, n int) error {
	text := key
	if n%10 == 0 {
		text = strings.Repeat(key, 300)
	}
	want := fmt.Sprintf(":%d\r\n$%d\r\n%s\r\n", n, len(text), text)
	got := make([]byte, len(want))
	if _, err := fmt.Fprintf(conn, "INCR %s\r\nECHO %s\r\n", key, text); err != nil {
		return err
	}
	for read := 0; read < len(want); {
		more, err := conn.Read(got[read:])
		if read += more; err != nil || !strings.HasPrefix(want, string(got[:read])) {
			return cmp.Or(err, fmt.Errorf("got %.40q, want %.40q", got[:read], want))
		}
	}
	return nil
}

// watch waits for a file to be replaced, as programs do that reload a ConfigMap.
func watch(path string) error {
	fd, err := unix.InotifyInit()
	if err == nil {
		_, err = unix.InotifyAddWatch(fd, path, unix.IN_ATTRIB|unix.IN_DELETE_SELF)
	}
	for events := os.NewFile(uintptr(fd), "inotify"); err == nil; {
		if _, err = events.Read(make([]byte, 4096)); err == nil {
			content, _ := os.ReadFile(path)
			err = os.WriteFile("/tmp/events", content, 0o644)
		}
	}
	return err
}
