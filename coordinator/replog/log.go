package replog

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/pagurus-project/pagurus/internal/cleanup"
	"github.com/pagurus-project/pagurus/migrate"
)

// Timing are raft's clocks. They measure durations only, on monotonic clocks.
type Timing struct {
	Heartbeat time.Duration // without a leader before an election
	Election  time.Duration // of a candidate
	Lease     time.Duration // without a majority before a leader steps down
}

// DefaultTiming suits a LAN: a lost leader is replaced after one to two seconds.
func DefaultTiming() Timing {
	return Timing{Heartbeat: time.Second, Election: time.Second, Lease: 500 * time.Millisecond}
}

// Config is what a server's log needs.
type Config struct {
	Name string // of this server, unique and for ever
	// Keep is how many settled migrations are remembered.
	Keep   int
	Timing Timing
	// Changed is told of each record that an entry or a snapshot changed.
	Changed func(migrate.Record, []migrate.Effect)
	// Turned, which may be nil, is told of those that an entry has given another state. After a restart it is told again of
	// the entries behind the index Told.
	Turned func(index uint64, r migrate.Record)
	Told   uint64
	// AddressesChanged is told that some service address has changed.
	AddressesChanged func()
	// Full is told when the disk has become so full that the log lives on its ballast, and when that is over.
	Full func(bool)
	// Failed is told that the log cannot be written. This server takes no part from then on, and is to be closed.
	Failed func(error)
}

// Parts are what a log is kept in and spoken of by. [Open] makes those of a real server.
type Parts struct {
	Store     Store
	Ballast   Ballast
	Snapshots raft.SnapshotStore
	Transport Transport
	// Raft is its configuration, but for what the Config says.
	Raft *raft.Config
}

// A Transport is how servers reach each other.
type Transport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose // after which nothing is said any more; it may be repeated
}

// Errors of a Log.
var (
	// ErrNotLeader says that this server may not write, and has not.
	ErrNotLeader = errors.New("this coordinator is not the leader")
	// ErrUnknownResult says that an entry may or may not be in the log.
	ErrUnknownResult = errors.New("leadership was lost while writing: the result is unknown")
)

// How long an entry may wait for raft to take it. It is written long before.
const enqueueTimeout = 5 * time.Second

// refillEvery is how often it is tried whether a disk has room again.
const refillEvery = 2 * time.Second

// A Log is one server's part in the replicated log.
type Log struct {
	name    string
	fsm     *fsm
	raft    *raft.Raft
	notify  chan bool // leadership won and lost, from raft
	close   cleanup.Stack
	cancel  context.CancelFunc
	watcher sync.WaitGroup
	silence func() error // ends the transport

	restoring sync.RWMutex // shared by who begins a migration, of which a restored log would know nothing

	writing sync.RWMutex // held by who waits for raft
	closed  bool

	mu      sync.Mutex
	changed chan struct{} // closed when the leader changes, and replaced
}

// New reads what is in the store and takes part from then on. A server without
// state waits for Bootstrap, or for a leader that adds it.
func New(c Config, p Parts) (*Log, error) {
	l := &Log{
		name:    c.Name,
		fsm:     newFSM(c.Keep, c.Changed, c.AddressesChanged),
		silence: p.Transport.Close,
		notify:  make(chan bool, 8),
		changed: make(chan struct{}),
	}
	last, err := p.Store.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("reading the Raft log: %w", err)
	}
	l.fsm.turned, l.fsm.told = c.Turned, min(c.Told, last) // more was of another log
	d := &disk{Store: p.Store, ballast: p.Ballast, silence: p.Transport.Close, short: c.Full, fail: c.Failed}
	d.refill()
	cache, err := raft.NewLogCache(512, d)
	if err != nil {
		return nil, fmt.Errorf("opening the Raft log: %w", err)
	}
	conf := *p.Raft
	conf.LocalID = raft.ServerID(c.Name)
	conf.HeartbeatTimeout = c.Timing.Heartbeat
	conf.ElectionTimeout = c.Timing.Election
	conf.LeaderLeaseTimeout = c.Timing.Lease
	conf.ShutdownOnRemove = false // it says what has become of it, until it is stopped
	conf.NotifyCh = l.notify
	transport := &seam{Transport: p.Transport, entries: cache, snapshots: p.Snapshots, calls: make(chan raft.RPC)}
	l.raft, err = raft.NewRaft(&conf, l.fsm, cache, d, p.Snapshots, transport)
	if err != nil {
		return nil, fmt.Errorf("starting raft: %w", err)
	}
	l.close = append(l.close, func() error { return l.raft.Shutdown().Error() })

	ctx, cancel := context.WithCancel(context.Background())
	l.cancel = cancel
	l.watcher.Go(func() { transport.pass(ctx) })
	l.watcher.Go(func() { l.watchLeader(ctx) })
	l.watcher.Go(func() {
		for tick := time.Tick(refillEvery); ; d.refill() {
			select {
			case <-tick:
			case <-ctx.Done():
				return
			}
		}
	})
	return l, nil
}

// Close leaves without a word to the others, as a crash would; see
// TransferLeadership.
func (l *Log) Close() error {
	l.cancel()
	l.watcher.Wait()
	// Without the others all that is under way ends within a lease.
	err := l.silence()
	l.writing.Lock()
	l.closed = true
	l.writing.Unlock()
	err = errors.Join(err, l.close.Close())
	return err
}

// await asks raft for something and waits. raft is not shut down meanwhile: it would never answer what is in its queues then.
func (l *Log) await(ask func() error) error {
	l.writing.RLock()
	defer l.writing.RUnlock()
	if l.closed {
		return ErrNotLeader
	}
	if err := ask(); err != nil {
		return classify(err)
	}
	return nil
}

// Apply writes an event of a migration and returns the record as it is after
// it, which with a decision may be an earlier one's word. It returns once the
// entry is applied here; ctx is looked at before that only, since what is on
// its way into the log cannot be called back.
func (l *Log) Apply(ctx context.Context, id string, event migrate.Event) (migrate.Record, error) {
	data, err := encodeEntry(id, event)
	if err != nil {
		return migrate.Record{}, err
	}
	if _, begins := event.(migrate.Created); begins {
		l.restoring.RLock()
		defer l.restoring.RUnlock()
	}
	a, err := l.write(ctx, data)
	return a.record, err
}

// write writes an entry and returns what came of it.
func (l *Log) write(ctx context.Context, entry []byte) (applied, error) {
	if err := ctx.Err(); err != nil {
		return applied{}, fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	var future raft.ApplyFuture
	if err := l.await(func() error { future = l.raft.Apply(entry, enqueueTimeout); return future.Error() }); err != nil {
		return applied{}, err
	}
	a := future.Response().(applied)
	return a, a.err
}

// Barrier returns when everything that was in the log before has been applied
// here, and fails if this server does not lead: what is read after it is no
// older than the call.
func (l *Log) Barrier(ctx context.Context) error {
	timeout := enqueueTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, max(time.Until(deadline), time.Nanosecond))
	}
	return l.await(func() error { return l.raft.Barrier(timeout).Error() })
}

// classify tells the errors after which nothing is in the log from the others.
func classify(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress),
		errors.Is(err, raft.ErrEnqueueTimeout):
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	return fmt.Errorf("%w: %w", ErrUnknownResult, err)
}

// Record returns a record as this server has applied it.
func (l *Log) Record(id string) (migrate.Record, bool) { return l.fsm.record(id) }

// Records returns all of them, oldest first. No entry is applied while the whole history is copied: who needs less asks for less.
func (l *Log) Records() []migrate.Record { return l.fsm.records() }

// Unsettled returns those of which something is left to do or undo, oldest first.
func (l *Log) Unsettled() []migrate.Record {
	l.fsm.mu.RLock()
	defer l.fsm.mu.RUnlock()
	return l.fsm.ledger.Unsettled()
}

// After returns the first n behind an ID.
func (l *Log) After(id string, n int) []migrate.Record {
	l.fsm.mu.RLock()
	defer l.fsm.mu.RUnlock()
	return l.fsm.ledger.After(id, n)
}

// ByKey returns that of the request that had an idempotency key.
func (l *Log) ByKey(key string) (migrate.Record, bool) {
	l.fsm.mu.RLock()
	defer l.fsm.mu.RUnlock()
	return l.fsm.ledger.ByKey(key)
}

// Holder returns the migration that has its hands on a process.
func (l *Log) Holder(host string, pid int) (migrate.Record, bool) { return l.fsm.holder(host, pid) }
