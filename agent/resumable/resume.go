package resumable

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// ErrRefused says that the other side does not go on with a connection.
var ErrRefused = errors.New("the peer refused to resume it")

// The pauses between tries to dial.
const (
	shortestPause = 20 * time.Millisecond
	longestPause  = time.Second
)

// SetPatience changes that of the Config, also for a wait that has begun: it is counted from now then.
func (c *Conn) SetPatience(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.patience = d; c.overdue != nil && c.overdue.Stop() {
		c.overdue.Reset(d)
	}
}

// broke notes that a carrier has failed, and sees to another one.
func (c *Conn) broke(carrier net.Conn, why error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.carrier != carrier || c.broken != nil || c.alive.Err() != nil {
		return
	}
	c.broken = why
	ctx, cancel := context.WithCancelCause(c.alive)
	began := time.Now()
	overdue := time.AfterFunc(c.patience, func() {
		cancel(fmt.Errorf("reconnecting timed out after %v", time.Since(began).Round(time.Second)))
	})
	c.overdue = overdue
	c.mending.Go(func() {
		defer cancel(nil)
		defer overdue.Stop()
		mend := c.redial
		if c.config.Redial == nil {
			mend = c.awaitContinued
		}
		if err := mend(ctx, carrier); err != nil {
			c.end(fmt.Errorf("the connection is broken (%w), and %w", why, err))
		}
	})
}

func (c *Conn) awaitContinued(ctx context.Context, failed net.Conn) error {
	for {
		c.mu.Lock()
		carrier, changed := c.carrier, c.changed
		c.mu.Unlock()
		if carrier != failed {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (c *Conn) redial(ctx context.Context, _ net.Conn) error {
	for pause := shortestPause; ; pause = min(2*pause, longestPause) {
		carrier, err := c.config.Redial(ctx)
		if err == nil {
			err = c.goOn(ctx, carrier)
		}
		if err == nil || errors.Is(err, ErrRefused) {
			return err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Continue takes a carrier that the other side has dialled, whether or not this one has noticed that the last has failed. It
// returns when what the other side lacks is sent. After an error the carrier is closed.
func (c *Conn) Continue(carrier net.Conn) error { return c.goOn(c.alive, carrier) }

// goOn puts a carrier in the place of the last one.
func (c *Conn) goOn(ctx context.Context, carrier net.Conn) error {
	c.continuing.Lock()
	defer c.continuing.Unlock()
	pieces, err := c.adopt(ctx, carrier)
	if errors.Is(err, errProtocol) {
		c.end(err)
	}
	if err != nil {
		_ = abandon(carrier)
		return err
	}
	// Reading goes on by now, or two sides with much to send again would wait for each other.
	defer c.writing.Unlock()
	for _, piece := range pieces {
		if _, err := carrier.Write(piece); err != nil {
			c.broke(carrier, err)
			break
		}
	}
	return nil
}

// adopt returns what has to be sent first by the new carrier. Without an error the lock for writing is held.
func (c *Conn) adopt(ctx context.Context, carrier net.Conn) (pieces [][]byte, err error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	defer context.AfterFunc(ctx, func() { carrier.Close() })()
	if err := carrier.SetDeadline(time.Now().Add(c.config.Greeting)); err != nil {
		return nil, err
	}
	var theirs uint64
	dialled := c.config.Redial != nil
	// The last carrier is left alone until it is known that there is another: it may still have the other side's last words.
	if dialled {
		if err := binary.Read(carrier, binary.BigEndian, &theirs); errors.Is(err, io.EOF) {
			return nil, ErrRefused
		} else if err != nil {
			return nil, err
		}
	}
	last, _ := c.present()
	c.broke(last, errors.New("the peer lost the connection"))
	_ = abandon(last) // it may be closed already
	c.reading.Lock()
	defer c.reading.Unlock()
	c.writing.Lock()
	err = binary.Write(carrier, binary.BigEndian, c.received)
	if err == nil && !dialled {
		err = binary.Read(carrier, binary.BigEndian, &theirs)
	}
	if err == nil {
		pieces, err = c.install(carrier, theirs)
	}
	if err != nil {
		c.writing.Unlock()
	}
	return pieces, err
}

// abandon closes a carrier at once, where TLS would wait for seconds to say so.
func abandon(carrier net.Conn) error {
	if secured, ok := carrier.(interface{ NetConn() net.Conn }); ok {
		carrier = secured.NetConn()
	}
	return carrier.Close()
}

func (c *Conn) install(carrier net.Conn, theirs uint64) ([][]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.alive.Err() != nil {
		return nil, context.Cause(c.alive)
	}
	pieces, ok := c.backlog.since(theirs)
	if !ok {
		return nil, fmt.Errorf("%w: offset %d is outside the buffered range %d to %d", errProtocol, theirs, c.backlog.first, c.backlog.end)
	}
	if c.config.Resumed != nil {
		c.config.Resumed(c.broken, c.backlog.end-theirs)
	}
	c.carrier, c.broken = carrier, nil
	c.passDeadlinesLocked()
	c.changedLocked()
	return pieces, nil
}
