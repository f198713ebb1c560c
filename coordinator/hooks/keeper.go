package hooks

import (
	"context"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/coordinator/logline"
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
				k.config.Logger.Warn("forgetting old deliveries", logline.KeyMigration, name, logline.KeyError, err)
			}
		}
	}
}

// Any reports whether there is a hook at all.
func (k *Keeper) Any() bool { return len(k.config.Settings.Hooks.Names()) > 0 }

// Has reports whether a migration has hooks that are yet to hear of its end.
func (k *Keeper) Has(id string) bool { return k.courier(id) != nil }

// Begin finds the hooks of a migration, and calls them at pre-move.
func (k *Keeper) Begin(ctx context.Context, r migrate.Record, tree []migrate.Process, addresses []netip.Prefix) ([]migrate.Finding, error) {
	if !k.Has(r.ID) && !k.config.Settings.HookLogs.Has(r.ID) {
		l := migrate.HookLog{Migration: r.ID, Addresses: append([]netip.Prefix{}, addresses...), Deliveries: []migrate.Delivery{}}
		labels, _ := k.config.Settings.Labels.Find(r.From)
		for _, h := range k.config.Settings.Hooks.All() {
			if _, matches := h.Match.Find(tree, labels); matches {
				l.Hooks = append(l.Hooks, h.Name)
			}
		}
		if len(l.Hooks) == 0 {
			return nil, nil
		}
		if at := slices.IndexFunc(tree, func(p migrate.Process) bool { return p.PID == r.PID }); at >= 0 {
			l.Process = tree[at]
		}
		k.start(l)
	}
	if err := k.supersede(ctx, r); err != nil {
		return nil, err
	}
	return k.Call(ctx, r.ID, 0, migrate.PreMove)
}

// supersede returns when nothing is told any more of the last migration of the same process: its end would be heard after this beginning.
func (k *Keeper) supersede(ctx context.Context, next migrate.Record) error {
	k.mu.Lock()
	all := maps.Clone(k.couriers)
	k.mu.Unlock()
	for id, c := range all {
		r, _ := k.config.Log.Record(id)
		if _, over := lastPoint(r); !over || id == next.ID {
			continue
		}
		if now := k.now(r); now == nil || now.Host != next.From || now.PID != next.PID {
			continue
		}
		c.supersede()
		select {
		case <-c.done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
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
	answer := make(chan []migrate.Finding, 1)
	for requests := c.requests; ; {
		_, more := k.config.Log.Latest()
		if k.decided(id) {
			return nil, nil
		}
		select {
		case requests <- request{points, answer}:
			requests = nil
		case found := <-answer:
			return found, nil
		case <-more:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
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
