package session

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent/resumable"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// A pageStream is a page connection with its lanes. Each reconnects by itself.
type pageStream struct {
	*resumable.Conn
	dial func(ctx context.Context, lane int) (*resumable.Conn, error) // nil on the destination
	wait time.Duration                                                // for a lane that the source has opened

	mu     sync.Mutex
	lanes  [wire.MaxLanes]*resumable.Conn
	added  chan struct{} // buffered for all of them
	closed bool
}

var _ wire.LaneConn = (*pageStream)(nil)

func newPageStream(first *resumable.Conn, wait time.Duration) *pageStream {
	return &pageStream{Conn: first, wait: wait, added: make(chan struct{}, wire.MaxLanes)}
}

// Lanes implements [wire.LaneConn].
func (p *pageStream) Lanes(ctx context.Context, n int) (all []net.Conn, err error) {
	ctx, cancel := context.WithTimeout(ctx, p.wait)
	defer cancel()
	for len(all) < n {
		number := len(all) + 1
		lane, err := p.lane(number, nil)
		switch {
		case err != nil:
			return nil, err
		case lane != nil:
			all = append(all, lane)
		case p.dial != nil:
			if lane, err = p.dial(ctx, number); err != nil {
				return nil, err
			}
			if _, err := p.lane(number, func() *resumable.Conn { return lane }); err != nil {
				return nil, errors.Join(err, lane.Close())
			}
		default:
			select {
			case <-p.added:
			case <-ctx.Done():
				return nil, fmt.Errorf("waiting for page connection %d: %w", number, context.Cause(ctx))
			}
		}
	}
	return all, nil
}

// lane returns the lane with a number, or nil if it was not there. Then create, unless it is nil, supplies it.
func (p *pageStream) lane(number int, create func() *resumable.Conn) (*resumable.Conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case number < 1 || number > len(p.lanes):
		return nil, fmt.Errorf("invalid page connection %d", number)
	case p.closed:
		return nil, net.ErrClosed
	}
	known := p.lanes[number-1]
	if known == nil && create != nil {
		p.lanes[number-1] = create()
		p.added <- struct{}{}
	}
	return known, nil
}

// Close closes the lanes, too.
func (p *pageStream) Close() error {
	p.mu.Lock()
	lanes := p.lanes
	p.closed = true
	p.mu.Unlock()
	var closing sync.WaitGroup
	defer closing.Wait()
	for _, lane := range lanes {
		if lane != nil {
			closing.Go(func() { _ = lane.Close() }) // the stream itself says whether everything has arrived
		}
	}
	return p.Conn.Close()
}
