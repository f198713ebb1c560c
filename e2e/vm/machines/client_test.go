package machines

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// replyTimeout only catches hangs: a freeze under emulation lasts seconds.
const replyTimeout = 3 * time.Minute

// startClients verifies every answer of a server that speaks Redis's INCR and ECHO. Two connections last and count;
// others are opened at a rate per second, whether or not the server answers. stop fails the test if a client has seen
// an error, after checking that all of them still get answers.
func (c cluster) startClients(address string, rate int) (stop func()) {
	t := c.a.t
	t.Helper()
	var lasting, opened, longest atomic.Int64
	var group errgroup.Group
	var once sync.Once
	fail := func(err error) error {
		if err != nil {
			once.Do(func() { t.Errorf("%s: a client of %s: %v", time.Now().UTC().Format(time.TimeOnly), address, err) })
		}
		return err
	}
	running, cancel := context.WithCancel(context.Background())
	// every calls f at an interval, and once more after the stop.
	every := func(interval time.Duration, f func() error) error {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for {
			last := running.Err() != nil
			if err := f(); err != nil || last {
				return err
			}
			<-ticker.C
		}
	}

	for range 2 {
		conn, err := c.dial(address)
		check(t, err)
		key, n := rand.Text(), 0
		group.Go(func() error {
			defer conn.Close()
			return fail(every(time.Second, func() error {
				n++
				start := time.Now()
				err := conn.call("INCR "+key, fmt.Sprintf(":%d\r\n", n))
				lasting.Add(1)
				longest.Store(max(longest.Load(), int64(time.Since(start))))
				return err
			}))
		})
	}
	var newcomers errgroup.Group
	newcomers.SetLimit(300) // below the servers' backlogs
	group.Go(func() error {
		_ = every(time.Second/time.Duration(rate), func() error {
			newcomers.Go(func() error {
				conn, err := c.dial(address)
				if err != nil {
					return fail(err)
				}
				defer conn.Close()
				opened.Add(1)
				word := rand.Text()
				return fail(conn.call("ECHO "+word, fmt.Sprintf("$%d\r\n%s\r\n", len(word), word)))
			})
			return nil
		})
		return newcomers.Wait()
	})

	stop = sync.OnceFunc(func() {
		cancel()
		_ = group.Wait() // fail has reported the error
		t.Logf("%s: %d answers on lasting connections, the slowest after %v; %d new connections",
			address, lasting.Load(), time.Duration(longest.Load()).Round(time.Millisecond), opened.Load())
	})
	t.Cleanup(stop)
	return stop
}

type connection struct {
	net.Conn
	reader *bufio.Reader
}

func (c cluster) dial(address string) (connection, error) {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	conn, err := c.Dial(ctx, address)
	return connection{conn, bufio.NewReader(conn)}, err
}

func (c connection) call(request, want string) error {
	deadlineErr := c.SetDeadline(time.Now().Add(replyTimeout))
	_, err := io.WriteString(c, request+"\r\n")
	got := make([]byte, len(want))
	if err = errors.Join(deadlineErr, err); err == nil {
		_, err = io.ReadFull(c.reader, got)
	}
	if err == nil && string(got) != want {
		err = fmt.Errorf("got %q, want %q", got, want)
	}
	if err != nil {
		return fmt.Errorf("%s from %s: %w", request, c.LocalAddr(), err)
	}
	return nil
}

// awaitServer waits until a server that has just been started answers.
func (c cluster) awaitServer(address string) {
	c.a.t.Helper()
	for deadline := time.Now().Add(replyTimeout); ; <-time.After(500 * time.Millisecond) {
		conn, err := c.dial(address)
		if err == nil {
			err = errors.Join(conn.call("ECHO up", "$2\r\nup\r\n"), conn.Close())
		}
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			c.a.t.Fatalf("%s does not answer: %v", address, err)
		}
	}
}
