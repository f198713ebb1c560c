package worker

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// exchangeTimeout ends the wait for a descriptor that no worker has. The source is frozen meanwhile.
const exchangeTimeout = 10 * time.Second

// An exchangeRequest has the arguments of target.Managed.Exchange.
type exchangeRequest struct {
	Give map[string]int
	Want []string
}

// A Mailbox holds the descriptors that the workers of a group pass to each other. Any goroutine may use it.
type Mailbox struct {
	mu     sync.Mutex
	slots  map[string]*slot
	closed bool
}

type slot struct {
	fd     int
	filled bool
	ready  chan struct{} // closed once it is filled
}

func (b *Mailbox) slot(key string) *slot {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.slots == nil {
		b.slots = make(map[string]*slot)
	}
	if b.slots[key] == nil {
		b.slots[key] = &slot{fd: -1, ready: make(chan struct{})}
	}
	return b.slots[key]
}

// put keeps the first descriptor of each key.
func (b *Mailbox) put(key string, worker, fd int) (err error) {
	s := b.slot(key)
	b.mu.Lock()
	defer b.mu.Unlock()
	if s.filled || b.closed {
		return nil
	}
	if fd, err = duplicate(worker, fd); err == nil {
		s.fd, s.filled = fd, true
		close(s.ready)
	}
	return err
}

// exchange returns descriptors of the agent.
func (b *Mailbox) exchange(ctx context.Context, worker int, r exchangeRequest) (fds []int, err error) {
	for key, fd := range r.Give {
		if err := b.put(key, worker, fd); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	for _, key := range r.Want {
		s := b.slot(key)
		select {
		case <-s.ready:
			fds = append(fds, s.fd)
		case <-ctx.Done():
			return nil, fmt.Errorf("no container has provided %s: %w", key, context.Cause(ctx))
		}
	}
	return fds, nil
}

// Close must be called before the containers run, or a connection would outlast its end. It may be repeated.
func (b *Mailbox) Close() (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range b.slots {
		if s.fd >= 0 {
			err = errors.Join(err, unix.Close(s.fd))
		}
	}
	b.slots, b.closed = nil, true
	return err
}

// exchange is the worker's side.
func (s *targetServer) exchange(ctx context.Context, give map[string]int, want []string) ([]int, error) {
	fds, err := onExchange.call(ctx, s.agent, exchangeRequest{give, want})
	for i := 0; i < len(fds) && err == nil; i++ {
		if fds[i], err = duplicate(os.Getppid(), fds[i]); err != nil {
			closeAll(fds[:i])
		}
	}
	return fds, err
}

// duplicate passes -1 through.
func duplicate(pid, fd int) (int, error) {
	if fd < 0 {
		return -1, nil
	}
	return procfs.Process{PID: pid}.Duplicate(fd)
}
