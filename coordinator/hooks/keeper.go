package hooks

import (
	"context"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/migrate"
)

// keptLogs is of how many migrations deliveries are remembered, beside those that are not over.
const keptLogs = 1000

// Log is the replicated log as this package needs it.
type Log interface {
	Record(id string) (migrate.Record, bool)
	Latest() (index uint64, more <-chan struct{})
}

// Config is what a keeper works with.
type Config struct {
	Log      Log
	Settings *settings.Store
	Agents   scheduler.Agents
	// Address is that of a host; empty if it is not known.
	Address func(host string) string
	// Ended hears of each delivery that has.
	Ended  func(migrate.Delivery)
	Logger *slog.Logger
}

// A Keeper calls all hooks.
type Keeper struct {
	config Config
	client *http.Client

	mu       sync.Mutex
	term     context.Context // of the present leading, or the last
	couriers map[string]*courier
	running  sync.WaitGroup
}

var _ scheduler.Hooks = (*Keeper)(nil)

// New makes a keeper, which does nothing until Lead.
func New(c Config) *Keeper {
	return &Keeper{config: c, client: newClient(), couriers: map[string]*courier{}}
}

// Lead takes up what the log says is not over, and goes on with it until ctx ends. From its return Begin may be called, and until wait is,
// which returns when nothing is done any more.
func (k *Keeper) Lead(ctx context.Context) (wait func()) {
	k.mu.Lock()
	k.term = ctx
	k.mu.Unlock()
	for _, l := range k.config.Settings.HookLogs.All() {
		if !l.Over {
			k.start(l)
		}
	}
	return func() {
		k.running.Wait()
		k.client.CloseIdleConnections()
	}
}

func (k *Keeper) start(l migrate.HookLog) {
	c := newCourier(k, l)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.couriers[l.Migration] = c
	ctx := k.term
	k.running.Go(func() {
		c.run(ctx)
		k.mu.Lock()
		delete(k.couriers, l.Migration)
		k.mu.Unlock()
		k.prune(ctx)
	})
}

func (k *Keeper) courier(id string) *courier {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.couriers[id]
}

// prune forgets the oldest logs. What it fails to is left for the next time.
func (k *Keeper) prune(ctx context.Context) {
	names := k.config.Settings.HookLogs.Names()
	for _, name := range names[:max(0, len(names)-keptLogs)] {
		if l, _ := k.config.Settings.HookLogs.Find(name); l.Over && ctx.Err() == nil {
			if err := k.config.Settings.HookLogs.Remove(ctx, name); err != nil {
				k.config.Logger.Warn("pruning old hook deliveries", logline.KeyMigration, name, logline.KeyError, err)
			}
		}
	}
}

// Any reports whether there is any hook other than address hooks.
func (k *Keeper) Any() bool {
	return slices.ContainsFunc(k.config.Settings.Hooks.All(), func(h migrate.Hook) bool { return !h.ForAddresses() })
}

// Has reports whether a migration has hooks that are yet to hear of its end.
func (k *Keeper) Has(id string) bool { return k.courier(id) != nil }

// InFreeze reports whether a migration has a hook at a point at which the process is frozen.
func (k *Keeper) InFreeze(id string) bool {
	c := k.courier(id)
	return c != nil && slices.ContainsFunc(migrate.Points, func(p migrate.Point) bool { return p.Frozen() && len(c.hooksAt(p)) > 0 })
}

// Matching are the names of the hooks that are for a tree on a host.
func (k *Keeper) Matching(host string, tree []migrate.Process) (names []string) {
	labels, _ := k.config.Settings.Labels.Find(host)
	for _, h := range k.config.Settings.Hooks.All() {
		if _, matches := h.Match.Find(tree, labels); matches && !h.ForAddresses() {
			names = append(names, h.Name)
		}
	}
	return names
}

// Begin finds the hooks of a migration, and calls them at pre-move.
func (k *Keeper) Begin(ctx context.Context, r migrate.Record, tree []migrate.Process, addresses []netip.Prefix) ([]migrate.Finding, error) {
	l, begun := k.Log(r.ID)
	if !begun {
		l = migrate.HookLog{Migration: r.ID, Hooks: k.Matching(r.From, tree), Addresses: append([]netip.Prefix{}, addresses...), Deliveries: []migrate.Delivery{}}
		if len(l.Hooks) == 0 {
			return nil, nil
		}
		if at := slices.IndexFunc(tree, func(p migrate.Process) bool { return p.PID == r.PID }); at >= 0 {
			l.Process = tree[at]
		}
		k.start(l)
	}
	for _, earlier := range k.superseded(r, l.Hooks) {
		earlier.supersede()
		k.await(ctx, r.ID, earlier.over.Done())
	}
	return k.Call(ctx, r.ID, guess(tree), migrate.PreMove)
}

// guess is the downtime of a tree, in milliseconds.
func guess(tree []migrate.Process) float64 {
	var sum migrate.Process
	for _, p := range tree {
		sum.Threads, sum.Sockets, sum.ResidentBytes = sum.Threads+p.Threads, sum.Sockets+p.Sockets, sum.ResidentBytes+p.ResidentBytes
	}
	return migrate.GuessDowntimeMS(len(tree), sum.Threads, sum.Sockets, sum.ResidentBytes)
}

// superseded are those of a migration's hooks that are still told of the end of the last one of the same process, which they would hear
// after this beginning; but only such as will hear where the process is, however this one ends.
func (k *Keeper) superseded(next migrate.Record, hooks []string) (all []*lane) {
	k.mu.Lock()
	couriers := maps.Clone(k.couriers)
	k.mu.Unlock()
	for id, c := range couriers {
		r, _ := k.config.Log.Record(id)
		_, over := lastPoint(r)
		if now := k.now(r); !over || id == next.ID || now == nil || now.Host != next.From || now.PID != next.PID {
			continue
		}
		for _, name := range hooks {
			h, _ := k.config.Settings.Hooks.Find(name)
			if l := c.lanes[name]; l != nil && slices.Contains(h.Points, migrate.PostMove) && slices.Contains(h.Points, migrate.Aborted) {
				all = append(all, l)
			}
		}
	}
	return all
}

// await reports whether something is done before a migration is decided, or ctx ends.
func (k *Keeper) await(ctx context.Context, id string, done <-chan struct{}) bool {
	for {
		_, more := k.config.Log.Latest()
		if k.decided(id) {
			return false
		}
		select {
		case <-done:
			return true
		case <-more:
		case <-ctx.Done():
			return false
		}
	}
}

// Call calls the hooks of a migration at points before its decision. A try that is under way when it returns early goes on to its end,
// and the next point waits for that.
func (k *Keeper) Call(ctx context.Context, id string, predictedMS float64, points ...migrate.Point) ([]migrate.Finding, error) {
	c := k.courier(id)
	if c == nil { // it has none, or they have heard of its end, or this term has
		return nil, k.termErr()
	}
	if !c.expect(predictedMS, points) {
		return nil, nil
	}
	req := &request{points: points, answered: make(chan struct{})}
	select {
	case c.requests <- req:
		if k.await(ctx, id, req.answered) {
			return req.found, nil
		}
	case <-c.over.Done():
		return nil, k.termErr()
	case <-ctx.Done():
	}
	return nil, ctx.Err()
}

func (k *Keeper) termErr() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.term.Err()
}

func (k *Keeper) decided(id string) bool {
	r, known := k.config.Log.Record(id)
	return !known || r.Decision() != migrate.DecisionNone
}

// Log returns that of a migration, with what is being tried at present.
func (k *Keeper) Log(id string) (migrate.HookLog, bool) {
	if c := k.courier(id); c != nil {
		return c.snapshot(), true
	}
	return k.config.Settings.HookLogs.Find(id)
}
