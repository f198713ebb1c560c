package resumable

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// acknowledgeBytes is how much is read before the other side is told.
const acknowledgeBytes = 1 << 20

// Config says how a connection goes on.
type Config struct {
	// Redial makes a new carrier, whose other end is given to [Conn.Continue]. It is nil on that side. It is called again
	// after an error, unless that is [ErrRefused].
	Redial func(context.Context) (net.Conn, error)
	// Patience is how long there may be no carrier, from when that is noticed.
	Patience time.Duration
	// Greeting is how long the other side may take to say how much it has read.
	Greeting time.Duration
	// Resumed, which may be nil, is told when it goes on: what had happened, and how many bytes are sent again.
	Resumed func(cause error, again uint64)
}

// A Conn is such a connection. Its methods may be called from any goroutine. Acknowledgements come in as it is read, so
// somebody should, also on a side that mostly writes. After a write has run into its deadline nothing more can be written.
type Conn struct {
	config  Config
	alive   context.Context // ends with the connection, by why
	end     context.CancelCauseFunc
	mending sync.WaitGroup

	// Locks are taken in this order. Who changes the carrier has all.
	continuing sync.Mutex
	reading    sync.Mutex
	writing    sync.Mutex
	mu         sync.Mutex

	// Guarded by reading.
	received, told uint64 // bytes of frames
	head           [headBytes]byte
	headRead       int
	left           uint64 // of the present frame's data

	// Guarded by mu.
	carrier   net.Conn
	broken    error         // what has happened to it
	changed   chan struct{} // closed when these or the deadlines change, and replaced
	deadlines [2]time.Time
	patience  time.Duration
	overdue   *time.Timer // of the last wait for a carrier
	backlog   backlog
}

type direction int

const (
	in direction = iota
	out
)

var _ net.Conn = (*Conn)(nil)

// New begins a connection on its first carrier. The other side has to do the same.
func New(carrier net.Conn, config Config) *Conn {
	c := &Conn{config: config, carrier: carrier, patience: config.Patience, changed: make(chan struct{})}
	c.alive, c.end = context.WithCancelCause(context.Background())
	return c
}

// Read returns what has come, also of a connection that could not be continued.
func (c *Conn) Read(p []byte) (int, error) {
	for {
		c.reading.Lock()
		carrier, _ := c.present()
		n, err := c.readFrom(carrier, p)
		c.reading.Unlock()
		switch {
		case n > 0 || err == nil: // an error comes again
			return n, nil
		case errors.Is(err, errClosedThere):
			c.end(err)
			return 0, io.EOF
		case errors.Is(err, errProtocol):
			c.end(err)
			return 0, err
		case errors.Is(err, io.EOF):
			err = io.ErrUnexpectedEOF
		}
		if err := c.awaitOther(carrier, in, err); err != nil {
			return 0, err
		}
	}
}

var (
	errProtocol    = errors.New("protocol violation by the peer")
	errClosedThere = errors.New("the peer closed the connection")
)

func (c *Conn) readFrom(carrier net.Conn, p []byte) (int, error) {
	for c.left == 0 {
		n, err := io.ReadFull(carrier, c.head[c.headRead:])
		c.received, c.headRead = c.received+uint64(n), c.headRead+n
		if err == nil {
			err = c.take(binary.BigEndian.Uint64(c.head[:]))
		}
		if err != nil {
			return 0, err
		}
		c.headRead = 0
	}
	n, err := carrier.Read(p[:min(uint64(len(p)), c.left)])
	c.received, c.left = c.received+uint64(n), c.left-uint64(n)
	// To wait for a writer could be to wait for ourselves: the other side may be waiting for us to read.
	if c.received-c.told >= acknowledgeBytes && c.writing.TryLock() {
		c.told = c.received
		_, _ = c.send(carrier, acknowledges|c.told, nil) // the next read finds out
		c.writing.Unlock()
	}
	return n, err
}

// take reads the head of a frame.
func (c *Conn) take(head uint64) error {
	if head == 0 {
		return errClosedThere
	}
	if head&acknowledges == 0 {
		if head > chunkBytes {
			return fmt.Errorf("%w: oversized frame of %d bytes", errProtocol, head)
		}
		c.left = head
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if head &^= acknowledges; head > c.backlog.end {
		return fmt.Errorf("%w: it acknowledged %d bytes, but only %d were sent", errProtocol, head, c.backlog.end)
	}
	c.backlog.forget(head)
	return nil
}

// Write returns when a carrier has taken all.
func (c *Conn) Write(p []byte) (written int, err error) {
	for written < len(p) {
		c.writing.Lock()
		carrier, err := c.present()
		if err == nil {
			var n int
			n, err = c.send(carrier, 0, p[written:])
			written += n // the next carrier gets it, if not this one
		}
		c.writing.Unlock()
		if err != nil {
			if err := c.awaitOther(carrier, out, err); err != nil {
				return written, err
			}
		}
	}
	return written, nil
}

// send sends one frame, and returns how much of data is in it.
func (c *Conn) send(carrier net.Conn, head uint64, data []byte) (int, error) {
	c.mu.Lock()
	frame := c.backlog.add(head, data)
	c.mu.Unlock()
	_, err := carrier.Write(frame)
	return len(frame) - headBytes, err
}

// present returns the carrier, and what has happened to it.
func (c *Conn) present() (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.carrier, c.broken
}

// awaitOther returns when a carrier that has failed is replaced.
func (c *Conn) awaitOther(failed net.Conn, d direction, why error) error {
	if errors.Is(why, os.ErrDeadlineExceeded) {
		return why
	}
	c.broke(failed, why)
	for {
		c.mu.Lock()
		carrier, changed, deadline := c.carrier, c.changed, c.deadlines[d]
		c.mu.Unlock()
		if carrier != failed {
			return nil
		}
		var expired <-chan time.Time
		if !deadline.IsZero() {
			expired = time.After(time.Until(deadline))
		}
		select {
		case <-changed:
		case <-expired:
			return c.wrap(d, os.ErrDeadlineExceeded)
		case <-c.alive.Done():
			return c.wrap(d, context.Cause(c.alive))
		}
	}
}

// wrap makes an error look as those of package net do.
func (c *Conn) wrap(d direction, err error) error {
	return &net.OpError{Op: [...]string{in: "read", out: "write"}[d], Addr: c.RemoteAddr(), Err: err}
}

func (c *Conn) changedLocked() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// lastWordTakes is how long Close waits for a carrier that is full.
const lastWordTakes = 100 * time.Millisecond

// Close ends it, and returns when nothing of it runs any more. If the other side cannot be told at once, it finds it broken.
func (c *Conn) Close() error {
	c.end(net.ErrClosed)
	carrier, broken := c.present()
	if broken == nil && c.writing.TryLock() {
		_ = carrier.SetWriteDeadline(time.Now().Add(lastWordTakes))
		_, _ = c.send(carrier, 0, nil)
		c.writing.Unlock()
	}
	err := abandon(carrier)
	c.mending.Wait()
	return err
}

// LocalAddr is that of the present carrier.
func (c *Conn) LocalAddr() net.Addr {
	carrier, _ := c.present()
	return carrier.LocalAddr()
}

// RemoteAddr is that of the present carrier.
func (c *Conn) RemoteAddr() net.Addr {
	carrier, _ := c.present()
	return carrier.RemoteAddr()
}

// SetDeadline is as of a [net.Conn]: it also ends the wait for a carrier.
func (c *Conn) SetDeadline(t time.Time) error { return c.setDeadlines(t, in, out) }

// SetReadDeadline is as SetDeadline.
func (c *Conn) SetReadDeadline(t time.Time) error { return c.setDeadlines(t, in) }

// SetWriteDeadline is as SetDeadline.
func (c *Conn) SetWriteDeadline(t time.Time) error { return c.setDeadlines(t, out) }

func (c *Conn) setDeadlines(t time.Time, directions ...direction) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, d := range directions {
		c.deadlines[d] = t
	}
	c.passDeadlinesLocked()
	c.changedLocked()
	return nil
}

func (c *Conn) passDeadlinesLocked() {
	// These fail of a carrier that is closed, at which nobody waits.
	_ = c.carrier.SetReadDeadline(c.deadlines[in])
	_ = c.carrier.SetWriteDeadline(c.deadlines[out])
}
