package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"strings"
	"sync"
	"time"
)

func runClient() error {
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil { // see startClient
		return err
	}
	if err := errors.Join(bridge(), dropMarked(), export(&Client{numbers: make(map[string]bool), answered: make(map[string]int)})); err != nil {
		return err
	}
	select {} // until the guest ends
}

// A Client loads the busy server and verifies every answer.
type Client struct {
	stop     context.CancelFunc
	halfOpen []int // sockets, between BeginHandshakes and FinishHandshakes

	mu       sync.Mutex
	numbers  map[string]bool // that the server has given out
	answered map[string]int  // by kind of request
	pending  map[string]bool // requests on short connections
	failure  error           // the first
}

// interval separates new connections to each of the two listeners: 25 a second in all.
const interval = 80 * time.Millisecond

// Start waits for the server and begins the load.
func (c *Client) Start(bool, *bool) error {
	var lasting net.Conn
	err := await(context.Background(), func() (err error) {
		lasting, err = net.Dial("tcp4", endpoint(plainPort))
		return err
	})
	if err != nil {
		return err
	}
	datagrams, err := net.Dial("udp4", endpoint(datagramPort))
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	c.stop, c.pending = stop, make(map[string]bool)
	for kind, conn := range map[string]net.Conn{"lasting": lasting, "datagram": datagrams} {
		answers := bufio.NewReader(conn)
		go repeat(ctx, 4*interval, func() { c.note(kind, c.exchange(conn, answers, rand.Text(), kind == "lasting")) })
	}
	for kind, port := range map[string]uint16{"plain": plainPort, "multipath": multipathPort} {
		go repeat(ctx, interval, func() {
			c.requestOnce(kind, func() (net.Conn, error) { return net.Dial("tcp4", endpoint(port)) })
		})
	}
	return nil
}

func repeat(ctx context.Context, every time.Duration, do func()) {
	ticks := time.NewTicker(every)
	defer ticks.Stop()
	for ; ctx.Err() == nil; <-ticks.C {
		do()
	}
}

// requestOnce makes one request on a new connection, in the background.
func (c *Client) requestOnce(kind string, connect func() (net.Conn, error)) {
	request := last + rand.Text()
	c.mu.Lock()
	c.pending[request] = true
	c.mu.Unlock()
	go func() { c.note(kind, c.exchangeLast(connect, request)) }()
}

// exchangeLast verifies the answer, and that the server then closes the connection.
func (c *Client) exchangeLast(connect func() (net.Conn, error), request string) error {
	conn, err := connect()
	if err != nil {
		return err
	}
	defer conn.Close()
	answers := bufio.NewReader(conn)
	if err := c.exchange(conn, answers, request, true); err != nil {
		return err
	}
	if _, err := answers.ReadByte(); !errors.Is(err, io.EOF) {
		return errors.Join(errors.New("the server did not close the connection"), err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pending, request)
	return nil
}

// exchange sends a request once and verifies its answer.
func (c *Client) exchange(conn net.Conn, answers *bufio.Reader, request string, stream bool) error {
	message := request
	if stream {
		message += "\n"
	}
	if _, err := io.WriteString(conn, message); err != nil {
		return err
	}
	answer, err := answers.ReadString('\n')
	if err != nil {
		return err
	}
	number, ok := strings.CutPrefix(answer, request+" ")
	c.mu.Lock()
	defer c.mu.Unlock()
	if !ok || c.numbers[number] {
		return fmt.Errorf("the answer to %q is %q, which is wrong or repeats a number", request, answer)
	}
	c.numbers[number] = true
	return nil
}

func (c *Client) note(kind string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		c.answered[kind]++
	} else if c.failure == nil {
		c.failure = fmt.Errorf("a %s request failed: %w", kind, err)
	}
}

// Await returns when every connection that is open now has had its answer, and each kind of request has succeeded
// several more times. It reports the first error that the client has seen.
func (c *Client) Await(bool, *bool) error {
	const several = 10
	c.mu.Lock()
	open, before := maps.Clone(c.pending), maps.Clone(c.answered)
	c.mu.Unlock()
	var failure error
	err := await(context.Background(), func() error {
		c.mu.Lock()
		defer c.mu.Unlock()
		if failure = c.failure; failure != nil {
			return nil
		}
		if maps.DeleteFunc(open, func(request string, _ bool) bool { return !c.pending[request] }); len(open) > 0 {
			return fmt.Errorf("%d connections have no answer", len(open))
		}
		for _, kind := range []string{"lasting", "datagram", "plain", "multipath"} {
			if c.answered[kind] < before[kind]+several {
				return fmt.Errorf("%s requests have no answer", kind)
			}
		}
		return nil
	})
	return errors.Join(failure, err)
}

// Stop ends the load.
func (c *Client) Stop(bool, *bool) error {
	c.stop()
	return nil
}
