package balance

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/load"
	"github.com/pagurus-project/pagurus/coordinator/plan"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
)

// KeyPrefix begins the idempotency keys of the balancer's migrations, and no others.
const KeyPrefix = "balance/"

// by is who asks for them.
const by = "the balancer"

// priority lets what people ask for go first.
const priority = -10

// Log is the replicated log as this package needs it.
type Log interface {
	Records() []migrate.Record
	Latest() (index uint64, more <-chan struct{})
}

// A Keeper runs the balancer while its server leads. Its fields are set before the first call.
type Keeper struct {
	Log     Log
	Planner *plan.Planner
	Monitor *load.Monitor
	Logger  *slog.Logger

	mu       sync.Mutex
	balancer Balancer
	moves    []Move // as of the entry read
	read     uint64
}

// Settings are those of the moment, with their defaults.
func (k *Keeper) Settings() api.Balancing {
	s, _ := k.Planner.Fleet.Settings.Balancing.Find("")
	return s.WithDefaults()
}

// Propose is what it makes of a measurement. While it is off it has seen no other, so that no hold time is over.
func (k *Keeper) Propose(l api.Load) api.Proposals {
	store := k.Planner.Fleet.Settings
	w := World{Settings: k.Settings(), Load: l, Moves: k.history(), Policies: store.Policies.All()}
	w.Limits, _ = store.Limits.Find("")
	k.mu.Lock()
	b := k.balancer // whose map Observe replaces, and never writes to
	k.mu.Unlock()
	return b.Propose(w)
}

// history is read anew only when the log has grown: that waits meanwhile, and anybody may poll for proposals.
func (k *Keeper) history() []Move {
	k.mu.Lock()
	defer k.mu.Unlock()
	if index, _ := k.Log.Latest(); index != k.read {
		k.moves, k.read = movesOf(k.Log.Records()), index
	}
	return k.moves
}

// withdraw cancels those of its migrations that have waited in the queue since their reason was measured too long ago, and all that wait
// when it is off.
func (k *Keeper) withdraw(ctx context.Context) {
	s := k.Settings()
	for _, r := range k.Planner.Fleet.Unsettled() {
		if !strings.HasPrefix(r.Key, KeyPrefix) || s.On && time.Since(r.Created) < max(s.Hold, time.Minute) {
			continue
		}
		if now, _ := k.Planner.Scheduler.Migration(r.ID); now.State == migrate.StatePending {
			if _, err := k.Planner.Scheduler.Cancel(ctx, r.ID, by); err != nil {
				k.Logger.Warn("failed to cancel a queued migration", logline.KeyMigration, r.ID, logline.KeyError, err)
			}
		}
	}
}

// observe forgets all if there is no host in the load.
func (k *Keeper) observe(l api.Load) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.balancer.Observe(k.Settings(), l)
}

// Lead balances, whenever that is on, until ctx ends.
func (k *Keeper) Lead(ctx context.Context) {
	defer k.observe(api.Load{})
	for last := time.Now(); ctx.Err() == nil; {
		_, more := k.Log.Latest()
		on := k.Settings().On
		if k.withdraw(ctx); !on {
			k.observe(api.Load{})
			select {
			case <-ctx.Done():
			case <-more:
			}
			last = time.Now()
			continue
		}
		l, err := k.Monitor.After(ctx, last)
		if err != nil {
			return
		}
		last = l.At
		k.observe(l)
		if err := k.act(ctx, l); err != nil && ctx.Err() == nil {
			k.Logger.Warn("balancing failed", logline.KeyError, err)
		}
	}
}

// act stops at the first error. A migration that was written down all the same is in the log for the next measurement.
func (k *Keeper) act(ctx context.Context, l api.Load) error {
	for _, p := range k.Propose(l).Proposals {
		if p.Waits != "" {
			continue
		}
		s := k.Settings()
		if !s.On {
			return nil
		}
		r, err := k.Planner.Move(ctx, plan.Request{
			PID: p.PID, From: p.From.Host, To: p.To.Host, Options: s.Options, Require: s.Among,
			Priority: priority, Cause: p.Why, By: by, Key: KeyPrefix + rand.Text(),
		})
		if err != nil {
			return err
		}
		k.Logger.Info("balancing", logline.KeyMigration, r.ID, "cause", p.Why)
	}
	return nil
}

func movesOf(records []migrate.Record) []Move {
	const telling = 64 << 20 // bytes, below which the time of a copy is that of its beginning and end
	moves := make([]Move, len(records))
	for i, r := range records {
		moves[i] = Move{
			From: r.From, To: r.To, PID: r.PID, ToPID: cmp.Or(r.ToPID, r.PID), Own: strings.HasPrefix(r.Key, KeyPrefix),
			Asked: r.Created, Ended: r.Ended, Queued: r.State == migrate.StatePending, Arrived: r.State == migrate.StateDone, Refused: refused(r),
		}
		if ms := r.Measured.PhasesMS[migrate.PhasePrecopy]; ms > 0 && r.Measured.Bytes >= telling && r.Options.BandwidthBytes == 0 {
			moves[i].Rate = 1000 * float64(r.Measured.Bytes) / ms
		}
	}
	return moves
}

// destinations are the blockers that a host may have for one tree after the other.
var destinations = []migrate.Code{
	migrate.CodeHostDown, migrate.CodeVersion, migrate.CodeMemory, migrate.CodeCPU, migrate.CodeVDSO, migrate.CodeKernelFeature, migrate.CodeFileMissing, migrate.CodeFileDiffers,
	migrate.CodeFileNotShared, migrate.CodeReserve,
}

// refused reports whether the destination may be why a migration has failed.
func refused(r migrate.Record) bool {
	if len(r.Blockers) > 0 {
		return slices.ContainsFunc(r.Blockers, func(f migrate.Finding) bool { return slices.Contains(destinations, f.Code) })
	}
	return r.Decision() == migrate.DecisionAbort && r.Source != migrate.OutcomeEnded && !strings.HasPrefix(r.Reason, scheduler.CancelledBy)
}
