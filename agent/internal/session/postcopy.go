package session

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"net"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// Post-copy has a connection of its own, because the page stream does not survive a restart of either agent:
//
//  1. The source dials it when the migration starts, and again whenever it fails, also after a restart.
//  2. Told to dispose of its copy, the source hands over everything but the memory, and waits.
//  3. The destination reports the outcome over that connection, and to the coordinator, which can also end the wait.

// postCopyEntry is the journal's part of a migration whose mode allows post-copy.
type postCopyEntry struct {
	Key     []byte            `json:"key"`               // authenticates the connection
	Address string            `json:"address,omitempty"` // source: where to dial
	Result  *migrate.PostCopy `json:"result,omitempty"`  // source: the outcome, once it is over
}

// newPostCopyEntry returns nil for pre-copy. The key is derived from the token, which is not journalled.
func newPostCopyEntry(o migrate.Options, token []byte, address string) *postCopyEntry {
	if !o.Mode.Lazy() {
		return nil
	}
	key := sha256.Sum256(append([]byte("post-copy "), token...))
	return &postCopyEntry{Key: key[:], Address: address}
}

// memoryPollWait is how long the destination delays a report of progress.
const memoryPollWait = 250 * time.Millisecond

// serving is the source's post-copy connection.
type serving struct {
	stop   func()
	done   chan struct{}
	result *migrate.PostCopy // set before done is closed, if the destination has reported it
}

// serveMemory keeps a connection to the destination until post-copy is over or stopServing is called.
func (o *outgoing) serveMemory() {
	e := o.state().PostCopy
	server, ok := o.migration.(engine.MemoryServer)
	if e == nil || !ok || o.serving != nil {
		return
	}
	ctx, cancel := context.WithCancel(o.table.Alive)
	s := &serving{stop: cancel, done: make(chan struct{})}
	o.serving = s
	o.table.Tasks.Go(func() {
		defer close(s.done)
		for n := 0; ctx.Err() == nil; n++ {
			conn, err := o.dialWith(ctx, e.Address, wire.Hello{Token: e.Key, PostCopy: true})
			if err == nil {
				var result migrate.PostCopy
				if result, err = server.ServeMemory(ctx, conn); err == nil {
					s.result = &result
					return
				}
			}
			if ctx.Err() == nil && n&(n-1) == 0 {
				o.log.Warn("post-copy connection failed; reconnecting", logline.KeyError, err)
			}
			wait.Sleep(ctx, min(o.table.Backoff(n), memoryPollWait))
		}
	})
}

func (o *outgoing) stopServing() {
	if o.serving != nil {
		o.serving.stop()
	}
}

// awaitLastPage reports whether the frozen copy may be killed. If not, it is left to the next agent.
func (o *outgoing) awaitLastPage(deadline context.Context) bool {
	e := o.state()
	if e.PostCopy == nil {
		return true
	}
	withheld := false
	if !o.retry("handing the process over", nil, func(ctx context.Context) (err error) {
		if err := o.handOver(ctx, &e); err != nil {
			return err
		}
		if server, ok := o.migration.(engine.MemoryServer); ok {
			withheld, err = server.HandOver(ctx)
		}
		return err
	}) {
		return false
	}
	result := &migrate.PostCopy{}
	if o.serveMemory(); withheld {
		o.table.hold(holdPostCopy)
		select {
		case <-o.serving.done:
			if result = o.serving.result; result == nil {
				return false
			}
		case <-o.postCopyOver.done:
			result = nil
		case <-deadline.Done():
			return false
		}
	}
	o.stopServing()
	_ = o.update(func(e *entry) { // or the coordinator asks the destination
		e.PostCopy = &postCopyEntry{Key: e.PostCopy.Key, Address: e.PostCopy.Address, Result: result}
	})
	return true
}

// fetcher returns the engine if the session is the destination of a post-copy migration.
func (s *session) fetcher() (engine.MemoryFetcher, bool) {
	e := s.state()
	fetcher, ok := s.table.config.Target.(engine.MemoryFetcher)
	return fetcher, ok && e.PostCopy != nil && e.Side == migrate.SideTarget
}

// fetchMemory takes the source's post-copy connection.
func (s *session) fetchMemory(conn net.Conn, hello wire.Hello, peer string) error {
	fetcher, ok := s.fetcher()
	t, e := s.table, s.state()
	if !ok || e.Epoch != hello.Epoch || e.Peer != peer || !matches(e.PostCopy.Key, hello.Token) || e.Outcome == migrate.OutcomeReleased || !s.reserved.isSet() {
		return errNoReservation
	}
	t.Tasks.Go(func() {
		if err := fetcher.FetchMemory(t.Alive, e.Migration, conn); err != nil && t.Alive.Err() == nil && s.state().Outcome == migrate.OutcomeRunning {
			s.log.Warn("post-copy connection failed; threads that need a missing page wait", logline.KeyError, err)
		}
	})
	return nil
}

// lacksMemory reports whether the process has arrived without all of its pages. Nothing may migrate it then.
func (s *session) lacksMemory() bool {
	fetcher, ok := s.fetcher()
	if !ok {
		return false
	}
	now, cancel := context.WithCancel(s.table.Alive)
	cancel()
	state, err := fetcher.AwaitMemory(now, s.state().Migration)
	return err != nil || state.MissingPages > 0 && state.Lost == ""
}

// postCopyState answers the coordinator's question about post-copy, if the decision has one.
func (s *session) postCopyState(ctx context.Context, d Decision) (*migrate.PostCopy, error) {
	fetcher, ok := s.fetcher()
	if !ok || !d.AwaitMemory {
		return nil, nil
	}
	if d.SourceLost {
		if err := fetcher.AbandonMemory(d.Migration, errors.New("the source host "+s.state().Peer+" was lost")); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, memoryPollWait)
	defer cancel()
	state, err := fetcher.AwaitMemory(ctx, d.Migration)
	return &state, cmp.Or(err, s.table.Alive.Err()) // an engine that is closing knows of no missing pages
}
