package agent

import (
	"context"
	"crypto/sha256"
	"errors"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/wire"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Post-copy has a connection of its own, because the page stream outlives neither agent:
//
//  1. The source dials it when the migration starts, and again whenever it fails, also after a restart.
//  2. Told to dispose of its copy, the source hands over everything but the memory, and waits.
//  3. The destination reports the outcome over that connection, and to the coordinator, which can also end the wait.

// A MemoryServer is an [Outgoing] that supports post-copy.
type MemoryServer interface {
	// ServeMemory answers requests for pages until the destination reports the outcome, and closes
	// the connection. It runs beside the other methods, and may be called again after an error.
	ServeMemory(ctx context.Context, conn net.Conn) (migrate.PostCopy, error)
	// HandOver does the part of Dispose that cannot wait for the last page, and reports whether
	// any page was left to post-copy. It may be repeated.
	HandOver(ctx context.Context) (withheld bool, err error)
}

// A MemoryFetcher is a [Target] that supports post-copy. Any goroutine may call it, also for a migration of an earlier agent.
type MemoryFetcher interface {
	// FetchMemory requests pages until post-copy is over, and closes the connection.
	FetchMemory(ctx context.Context, migration string, conn net.Conn) error
	// AwaitMemory returns the state of post-copy when that is over or ctx has ended.
	AwaitMemory(ctx context.Context, migration string) (migrate.PostCopy, error)
	// AbandonMemory kills the process if it still lacks pages.
	AbandonMemory(migration string, why error) error
	// ForgetMemory does the same and removes the state.
	ForgetMemory(migration string) error
}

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
	e := o.is()
	server, ok := o.migration.(MemoryServer)
	if e.PostCopy == nil || !ok || o.serving != nil {
		return
	}
	ctx, cancel := context.WithCancel(o.agent.alive)
	s := &serving{stop: cancel, done: make(chan struct{})}
	o.serving = s
	o.agent.running.Go(func() {
		defer close(s.done)
		for n := 0; ctx.Err() == nil; n++ {
			result, err := o.serveOnce(ctx, server, &e)
			if err == nil {
				s.result = &result
				return
			}
			if ctx.Err() == nil && n&(n-1) == 0 {
				o.logger.Warn("post-copy connection failed; reconnecting", keyError, err)
			}
			select {
			case <-time.After(min(o.agent.timing.pause(n), memoryPollWait)):
			case <-ctx.Done():
			}
		}
	})
}

func (o *outgoing) serveOnce(ctx context.Context, server MemoryServer, e *entry) (migrate.PostCopy, error) {
	conn, err := o.agent.around.Dial(ctx, e.Peer, e.PostCopy.Address)
	if err != nil {
		return migrate.PostCopy{}, err
	}
	if err := wire.WriteHello(conn, wire.Hello{Migration: e.Migration, Epoch: e.Epoch, Token: e.PostCopy.Key, PostCopy: true}); err != nil {
		return migrate.PostCopy{}, errors.Join(err, conn.Close())
	}
	return server.ServeMemory(ctx, conn)
}

func (o *outgoing) stopServing() {
	if o.serving != nil {
		o.serving.stop()
	}
}

// resumeServing continues the post-copy of an earlier agent.
func (o *outgoing) resumeServing() {
	if o.is().PostCopy != nil && o.persist("recovering post-copy", o.aborted, o.recoverEngine) {
		o.serveMemory()
	}
}

// awaitLastPage reports whether the frozen copy may be killed. If not, it is left to the next agent.
func (o *outgoing) awaitLastPage(left context.Context) bool {
	e := o.is()
	if e.PostCopy == nil {
		return true
	}
	withheld := false
	if !o.persist("handing the process over", nil, func(ctx context.Context) (err error) {
		if err := o.handOver(ctx, &e); err != nil {
			return err
		}
		if server, ok := o.migration.(MemoryServer); ok {
			withheld, err = server.HandOver(ctx)
		}
		return err
	}) {
		return false
	}
	result := &migrate.PostCopy{}
	if o.serveMemory(); withheld {
		o.agent.journal.hold(holdPostCopy)
		select {
		case <-o.serving.done:
			if result = o.serving.result; result == nil {
				return false
			}
		case <-o.postCopyOver.done:
			result = nil
		case <-left.Done():
			return false
		}
	}
	o.stopServing()
	_ = o.note(func(e *entry) { // or the coordinator asks the destination
		e.PostCopy = &postCopyEntry{Key: e.PostCopy.Key, Address: e.PostCopy.Address, Result: result}
	})
	return true
}

// holdPostCopy is where tests can stop a source that waits for the last page to arrive.
const holdPostCopy = "post-copy"

// A latch is closed at most once.
type latch struct {
	done  chan struct{}
	close func()
}

func newLatch() latch {
	done := make(chan struct{})
	return latch{done, sync.OnceFunc(func() { close(done) })}
}

// fetcher returns the engine if the session is the destination of a post-copy migration.
func (s *session) fetcher() (MemoryFetcher, string, bool) {
	e := s.is()
	fetcher, ok := s.agent.config.Target.(MemoryFetcher)
	return fetcher, e.Migration, ok && e.PostCopy != nil && e.Side == migrate.SideTarget
}

// fetchMemory takes the source's post-copy connection.
func (s *session) fetchMemory(conn net.Conn, hello wire.Hello, peer string) error {
	fetcher, migration, ok := s.fetcher()
	e := s.is()
	if !ok || e.Epoch != hello.Epoch || e.Peer != peer || !matches(e.PostCopy.Key, hello.Token) || e.Outcome == migrate.OutcomeReleased {
		return errNoReservation
	}
	select {
	case <-s.reserved:
	default:
		return errNoReservation
	}
	s.agent.running.Go(func() {
		if err := fetcher.FetchMemory(s.agent.alive, migration, conn); err != nil && s.agent.alive.Err() == nil && s.is().Outcome == migrate.OutcomeRunning {
			s.logger.Warn("post-copy connection failed; threads that need a missing page wait", keyError, err)
		}
	})
	return nil
}

// lacksMemory reports whether the process has arrived without all of its pages. Nothing may migrate it then.
func (s *session) lacksMemory() bool {
	fetcher, migration, ok := s.fetcher()
	if !ok {
		return false
	}
	now, cancel := context.WithCancel(s.agent.alive)
	cancel()
	state, err := fetcher.AwaitMemory(now, migration)
	return err != nil || state.MissingPages > 0 && state.Lost == ""
}

// reportMemory answers the coordinator's question about post-copy.
func (s *session) reportMemory(ctx context.Context, req *migratev1.DecideRequest) (*migratev1.PostCopy, error) {
	fetcher, migration, ok := s.fetcher()
	if !ok || !req.GetAwaitMemory() {
		return nil, nil
	}
	if req.GetSourceLost() {
		if err := fetcher.AbandonMemory(migration, errors.New("the source host "+s.is().Peer+" was lost")); err != nil {
			return nil, status.Error(codes.Unavailable, err.Error())
		}
	}
	ctx, cancel := context.WithTimeout(ctx, memoryPollWait)
	defer cancel()
	state, err := fetcher.AwaitMemory(ctx, migration)
	if err == nil {
		err = s.agent.alive.Err() // an engine that is closing knows of no missing pages
	}
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return postCopyToProto(&state), nil
}

func (s *session) forgetMemory() error {
	if fetcher, migration, ok := s.fetcher(); ok {
		return fetcher.ForgetMemory(migration)
	}
	return nil
}

// postCopyResult is the outcome that a source has heard, or nil.
func (e *entry) postCopyResult() *migratev1.PostCopy {
	if e.PostCopy == nil {
		return nil
	}
	return postCopyToProto(e.PostCopy.Result)
}

func postCopyToProto(p *migrate.PostCopy) *migratev1.PostCopy {
	if p == nil {
		return nil
	}
	return &migratev1.PostCopy{
		MissingPages: p.MissingPages, Pages: p.Pages, Bytes: p.Bytes, WireBytes: p.WireBytes, Ms: p.MS, Lost: text(p.Lost), Disconnected: p.Disconnected,
	}
}
