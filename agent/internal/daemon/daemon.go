// Package daemon holds what all parts of an agent share: its name, timeouts, logger and lifetime.
// Any goroutine may use a [Daemon], except for its Closers, which belong to the start-up and to Close.
package daemon

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/cleanup"
)

// A Daemon is the lifetime of one agent.
type Daemon struct {
	Host   string
	Timing Timing
	Log    *slog.Logger

	// Stopping ends when a graceful shutdown begins. Alive ends when all work must cease, as in a crash; that also ends Stopping.
	Stopping, Alive context.Context
	Stop, Kill      context.CancelFunc

	// Tasks are the background goroutines, which must end with Alive or with one of the Closers.
	Tasks   sync.WaitGroup
	Closers cleanup.Stack
}

// New returns a running daemon. A zero Timing means [DefaultTiming].
func New(host string, timing Timing, log *slog.Logger) *Daemon {
	d := &Daemon{Host: host, Timing: cmp.Or(timing, DefaultTiming()), Log: log.With(logline.KeyHost, host)}
	d.Alive, d.Kill = context.WithCancel(context.Background())
	d.Stopping, d.Stop = context.WithCancel(d.Alive)
	return d
}

// Repeat calls f in the background, at once and then periodically. stop waits for a running call.
func Repeat(interval time.Duration, f func()) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var loop sync.WaitGroup
	loop.Go(func() {
		for tick := time.Tick(interval); ; {
			f()
			select {
			case <-ctx.Done():
				return
			case <-tick:
			}
		}
	})
	return func() {
		cancel()
		loop.Wait()
	}
}

// Timing holds the agent's timeouts and intervals.
type Timing struct {
	Repeat   time.Duration // between two reports of the same event
	Report   time.Duration // for one coordinator's answer to a report
	Yield    time.Duration // before the destination reports a failure, so that the source's more precise reason comes first
	Greeting time.Duration // for the handshake of a page connection
	Reserved time.Duration // for the source to connect to a reservation
	Broken   time.Duration // for a broken page stream to reconnect
	Decided  time.Duration // for the coordinator's decision during a shutdown
	Undo     time.Duration // for one attempt to resume, commit, release or dispose
	RetryMin time.Duration // the first pause between attempts
	RetryMax time.Duration // the longest
	Keep     time.Duration // before a finished session asks whether it is still needed
	Relayed  time.Duration // before a relayed stream ends if its other host is unreachable
}

// DefaultTiming is for hosts on one network.
func DefaultTiming() Timing {
	return Timing{
		Repeat:   250 * time.Millisecond,
		Report:   time.Second,
		Yield:    5 * time.Second, // a slow source needs seconds to resume the process, and reports afterwards
		Greeting: 10 * time.Second,
		Reserved: 3 * time.Minute,
		Broken:   time.Minute,
		Decided:  5 * time.Second,
		Undo:     2 * time.Minute,
		RetryMin: 50 * time.Millisecond,
		RetryMax: 2 * time.Second,
		Keep:     10 * time.Minute,
		Relayed:  time.Hour,
	}
}

// Backoff returns the pause before retry n, counted from zero.
func (d *Daemon) Backoff(n int) time.Duration {
	pause := d.Timing.RetryMin
	for range n {
		if pause *= 2; pause >= d.Timing.RetryMax {
			return d.Timing.RetryMax
		}
	}
	return pause
}
