package sim

import (
	"context"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/pagurus-project/pagurus/agent"
	"github.com/pagurus-project/pagurus/e2e/sim/seeded"
)

// A wire is one end of a page connection. What is written to it waits at the other end until the network lets it be read.
type wire struct {
	owner    *life
	peer     *wire
	waiting  []byte
	closed   bool
	broken   error
	deadline time.Time // of reading: nobody waits to write
	changed  chan struct{}
}

// pageSilence is how long a real agent lets TCP try.
const pageSilence = 10 * time.Second

func (l *life) dial(ctx context.Context, to *node) (net.Conn, error) {
	w := l.w
	if err := l.step("dials " + to.name); err != nil {
		return nil, err
	}
	for !w.reaches(l.node, to) || !w.reaches(to, l.node) {
		if !sleep(ctx, time.Second) {
			return nil, ctx.Err()
		}
	}
	there := to.life
	if there == nil || there.serves == nil {
		return nil, syscall.ECONNREFUSED
	}
	ours, theirs := &wire{owner: l, changed: make(chan struct{})}, &wire{owner: there, changed: make(chan struct{})}
	ours.peer, theirs.peer = theirs, ours
	w.wires = append(w.wires, ours, theirs)
	greeting := there.serves.(greeter).agent
	there.serving.Add(1)
	w.spawn(func() {
		defer there.serving.Done()
		seeded.Become(&there.process)
		if there.step("greets "+l.name) != nil || greeting.Greet(theirs, l.name) != nil {
			theirs.Close()
		}
	})
	return ours, nil
}

// A greeter is what an agent serves.
type greeter struct {
	agentServer
	agent  *agent.Agent
	kernel kernel
}

// hangUp does what the kernel does with the connections of a daemon that has died.
func (w *world) hangUp(n *node) {
	for _, c := range slices.Clone(w.wires) {
		if c.owner.node != n {
			continue
		}
		if n.off || w.oneIn(2) {
			c.lose(syscall.ECONNRESET)
		}
		c.Close()
	}
}

// lose breaks a connection with what is on its way. The other end finds out later.
func (c *wire) lose(why error) {
	w := c.owner.w
	c.fail(why)
	c.peer.waiting = c.peer.waiting[:w.IntN(len(c.peer.waiting)+1)]
	w.after(w.upTo(pick(w, time.Millisecond, pageSilence)), func() { c.peer.fail(why) })
}

func (c *wire) fail(why error) {
	if c.broken == nil {
		c.broken, c.waiting = why, nil
		c.wake()
	}
}

func (c *wire) wake() {
	close(c.changed)
	c.changed = make(chan struct{})
}

func (c *wire) Read(p []byte) (int, error) {
	for w := c.owner.w; ; {
		reached := w.reaches(c.peer.owner.node, c.owner.node)
		switch {
		case c.closed:
			return 0, net.ErrClosed
		case !c.deadline.IsZero() && time.Until(c.deadline) <= 0:
			return 0, os.ErrDeadlineExceeded
		case c.broken != nil:
			return 0, c.broken
		case reached && len(c.waiting) > 0:
			n := copy(p, c.waiting[:1+w.IntN(2*len(c.waiting))%len(c.waiting)])
			c.waiting = c.waiting[n:]
			return n, nil
		case reached && c.peer.closed && c.peer.broken == nil:
			return 0, io.EOF
		}
		var expired <-chan time.Time
		if !c.deadline.IsZero() {
			expired = time.After(time.Until(c.deadline))
		}
		select {
		case <-c.changed:
		case <-expired:
		}
	}
}

func (c *wire) Write(p []byte) (int, error) {
	switch {
	case c.closed:
		return 0, net.ErrClosed
	case c.broken != nil:
		return 0, c.broken
	case c.peer.broken == nil:
		c.peer.waiting = append(c.peer.waiting, p...)
		c.peer.wake()
	}
	return len(p), nil
}

func (c *wire) Close() error {
	w := c.owner.w
	w.wires = slices.DeleteFunc(w.wires, func(other *wire) bool { return other == c })
	c.closed = true
	c.wake()
	c.peer.wake()
	return nil
}

func (c *wire) SetReadDeadline(t time.Time) error {
	c.deadline = t
	c.wake()
	return nil
}

func (c *wire) SetDeadline(t time.Time) error  { return c.SetReadDeadline(t) }
func (*wire) SetWriteDeadline(time.Time) error { return nil }
func (c *wire) LocalAddr() net.Addr            { return &net.UnixAddr{Name: c.owner.name} }
func (c *wire) RemoteAddr() net.Addr           { return c.peer.LocalAddr() }
