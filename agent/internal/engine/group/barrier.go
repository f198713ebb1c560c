package group

import (
	"context"
	"sync"
)

// A barrier lets the members of a group wait for each other, at points named by keys. Any goroutine may use it.
type barrier struct {
	members int

	mu     sync.Mutex
	points map[any]*point
	absent map[int]bool // members that are no longer waited for
	broken error
}

type point struct {
	arrived map[int]bool
	action  func() error
	opening bool // all have arrived, and nothing can break it any more
	open    chan struct{}
	err     error
}

func newBarrier(members int) *barrier {
	return &barrier{members: members, points: make(map[any]*point), absent: make(map[int]bool)}
}

// wait returns when all members have arrived, and one of them has called action, which may be nil.
// All get the same result. A member may come to a point again.
func (b *barrier) wait(ctx context.Context, key any, member int, action func() error) error {
	b.mu.Lock()
	p := b.pointLocked(key)
	p.arrived[member], p.action = true, action
	if b.broken != nil {
		p.failLocked(b.broken)
	}
	last := b.completeLocked(p)
	b.mu.Unlock()
	if last {
		p.run()
	}
	defer context.AfterFunc(ctx, func() { b.fail(context.Cause(ctx)) })()
	<-p.open
	return p.err
}

func (b *barrier) pointLocked(key any) *point {
	if b.points[key] == nil {
		b.points[key] = &point{arrived: make(map[int]bool), open: make(chan struct{})}
	}
	return b.points[key]
}

// completeLocked reports whether the caller must run a point.
func (b *barrier) completeLocked(p *point) bool {
	for member := range b.members {
		if !p.arrived[member] && !b.absent[member] {
			return false
		}
	}
	was := p.opening
	p.opening = true
	return !was
}

func (p *point) run() {
	if p.action != nil {
		p.err = p.action()
	}
	close(p.open)
}

func (p *point) failLocked(err error) {
	if !p.opening {
		p.opening, p.err = true, err
		close(p.open)
	}
}

// cancel makes some points return an error, now or when they are reached.
func (b *barrier) cancel(err error, keys ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, key := range keys {
		b.pointLocked(key).failLocked(err)
	}
}

// fail does that for all points.
func (b *barrier) fail(err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.broken == nil {
		b.broken = err
	}
	for _, p := range b.points {
		p.failLocked(b.broken)
	}
}

// leave stops waiting for a member.
func (b *barrier) leave(member int) {
	var complete []*point
	b.mu.Lock()
	b.absent[member] = true
	for _, p := range b.points {
		if b.completeLocked(p) {
			complete = append(complete, p)
		}
	}
	b.mu.Unlock()
	for _, p := range complete {
		p.run()
	}
}
