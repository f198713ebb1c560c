package drain

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/plan"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// A step follows a change of the log by leastPause: it has a host list its processes, and after a decision one still stands still.
const (
	leastPause = 100 * time.Millisecond
	mostPause  = time.Second
)

// patience is how long one placement keeps those of other drains waiting, and a host its drain's deadline.
const patience = 2 * time.Second

// Log is the replicated log as this package needs it.
type Log interface {
	Record(id string) (migrate.Record, bool)
	ByKey(key string) (migrate.Record, bool)
	Unsettled() []migrate.Record
	Latest() (index uint64, more <-chan struct{})
}

// A Keeper carries all drains out.
type Keeper struct {
	log     Log
	planner *plan.Planner
	drains  settings.Table[migrate.Drain]
	logger  *slog.Logger
	// placing is held while a host is chosen, so that each placement knows of the one before.
	placing *semaphore.Weighted
	hosts   sync.Map // *turns by name
}

// turns are those that are taken at the drain of one host. No other waits for them: the host may hang.
type turns struct {
	writing  *semaphore.Weighted // is held from reading the drain to writing it
	stepping atomic.Bool
	// interrupt ends the step that is under way, which may be waiting for a host; it is done again.
	interrupt atomic.Pointer[context.CancelFunc]
}

// New makes a keeper, which does nothing by itself until Lead.
func New(log Log, planner *plan.Planner, logger *slog.Logger) *Keeper {
	return &Keeper{log: log, planner: planner, drains: planner.Fleet.Settings.Drains, logger: logger, placing: semaphore.NewWeighted(1)}
}

func (k *Keeper) turnsAt(host string) *turns {
	t, _ := k.hosts.LoadOrStore(host, &turns{writing: semaphore.NewWeighted(1)})
	return t.(*turns)
}

// change calls f with the drain of a host, which nobody else changes meanwhile. f's context ends with this term: what it has read may
// not be so in the next.
func (k *Keeper) change(ctx context.Context, host string, f func(ctx context.Context, d migrate.Drain) error) error {
	ctx, stop, err := k.planner.Scheduler.WhileLeading(ctx)
	if err != nil {
		return err
	}
	defer stop()
	writing := k.turnsAt(host).writing
	if err := writing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer writing.Release(1)
	d, _ := k.drains.Find(host)
	return f(ctx, d)
}

// changeNow is change for somebody who waits for an answer.
func (k *Keeper) changeNow(ctx context.Context, host string, f func(ctx context.Context, d migrate.Drain) error) error {
	if cancel := k.turnsAt(host).interrupt.Load(); cancel != nil {
		(*cancel)()
	}
	return k.change(ctx, host, f)
}

// Begin writes a drain down, running or marked. One that runs goes on by the new terms; one that has ended tries again what has stayed.
func (k *Keeper) Begin(ctx context.Context, d migrate.Drain) (migrate.Drain, error) {
	if err := k.planner.Fleet.Has(d.Host); err != nil {
		return d, err
	}
	err := k.changeNow(ctx, d.Host, func(ctx context.Context, before migrate.Drain) error {
		departures := k.departures(d.Host, before)
		if before.ID == "" {
			departures = k.withoutExited(ctx, departures)
		}
		if err := k.storeDepartures(ctx, d.Host, departures); err != nil {
			return err
		}
		if before.State == migrate.DrainRunning && d.State == migrate.DrainRunning {
			d.ID, d.Since, d.Found, d.Migrations, d.Trees = before.ID, before.Since, before.Found, before.Migrations, before.Trees
			return k.drains.Put(ctx, d.Host, d)
		}
		if err := k.stop(ctx, &before, d.By); err != nil {
			return err
		}
		d.ID, d.Since = strings.ToLower(rand.Text()[:10]), time.Now().UTC()
		d.Trees = slices.DeleteFunc(before.Trees, func(t migrate.DrainedTree) bool { return t.State != migrate.TreeMoved })
		d.Trees = d.Trees[max(0, len(d.Trees)-migrate.MaxDrainedTrees):]
		return k.drains.Put(ctx, d.Host, d)
	})
	return d, err
}

// Undo cancels what a drain has under way, and removes it: processes may move to the host again. It returns the drain as it was
// last; of a host without one, an empty one. keep is given that before it is removed, and may prevent it.
func (k *Keeper) Undo(ctx context.Context, host, who string, keep func(context.Context, migrate.Drain) error) (last migrate.Drain, err error) {
	if err := k.planner.Fleet.Has(host); err != nil && !k.drains.Has(host) {
		return last, err
	}
	err = k.changeNow(ctx, host, func(ctx context.Context, d migrate.Drain) error {
		last = d
		if last.Host, last.State = host, migrate.DrainUndone; d.ID == "" {
			last.Trees, last.Departures = []migrate.DrainedTree{}, k.departures(host, d)
			return nil
		}
		if err := k.stop(ctx, &last, who); err != nil {
			return err
		}
		last.Departures = k.departures(host, last)
		if err := k.storeDepartures(ctx, host, last.Departures); err != nil {
			return err
		}
		if err := keep(ctx, last); err != nil {
			return err
		}
		return k.drains.Remove(ctx, host)
	})
	return last, err
}

// stop cancels the migrations of a drain, but for those that are decided.
func (k *Keeper) stop(ctx context.Context, d *migrate.Drain, who string) error {
	if d.Trees == nil {
		d.Trees = []migrate.DrainedTree{}
	}
	adopt(d, k.log.ByKey)
	for i, t := range d.Trees {
		if t.State != migrate.TreeMoving {
			continue
		}
		_, err := k.planner.Scheduler.Cancel(ctx, t.Migration, who)
		if err != nil && !errors.Is(err, scheduler.ErrTooLate) && !errors.Is(err, scheduler.ErrNoSuchMigration) {
			return err
		}
		r, _ := k.log.Record(t.Migration)
		d.Trees[i] = decided(t, r)
	}
	return nil
}

// Lead carries drains out until ctx ends.
func (k *Keeper) Lead(ctx context.Context) {
	var steps sync.WaitGroup
	defer steps.Wait()
	for {
		_, more := k.log.Latest()
		for _, d := range k.drains.All() {
			stepping := &k.turnsAt(d.Host).stepping
			if d.State != migrate.DrainRunning || stepping.Swap(true) {
				continue
			}
			steps.Go(func() {
				defer stepping.Store(false)
				if err := k.change(ctx, d.Host, k.step); err != nil && !errors.Is(err, context.Canceled) && !errors.Is(err, scheduler.ErrNotLeading) {
					k.logger.Warn("drain step failed; retrying", logline.KeyHost, d.Host, logline.KeyError, err)
				}
			})
		}
		select {
		case <-time.After(mostPause):
		case <-more:
		case <-ctx.Done():
		}
		select {
		case <-time.After(leastPause):
		case <-ctx.Done():
			return
		}
	}
}

func (k *Keeper) step(ctx context.Context, before migrate.Drain) error {
	if before.State != migrate.DrainRunning {
		return nil
	}
	d := before
	d.Trees, d.Waiting = slices.Clone(d.Trees), ""
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	k.turnsAt(d.Host).interrupt.Store(&cancel)
	err := k.advance(asking, &d)
	// That it waits no longer is not written by itself: a host that answers every other time would fill the log.
	still := d
	if still.Waiting = cmp.Or(d.Waiting, before.Waiting); reflect.DeepEqual(still, before) {
		return err
	}
	if d.State != migrate.DrainRunning {
		k.logger.Info("drained", logline.KeyHost, d.Host, logline.KeyState, d.State, "moved", d.Count(migrate.TreeMoved), "stay", d.Count(migrate.TreeStays))
		err = errors.Join(err, k.storeDepartures(ctx, d.Host, k.departures(d.Host, d)))
	}
	return errors.Join(err, k.drains.Put(ctx, d.Host, d))
}

// advance does not fail for a host that is silent: that is no news each second.
func (k *Keeper) advance(ctx context.Context, d *migrate.Drain) error {
	// The log before the host: what has left or come by the one has by the other.
	all := k.log.Unsettled()
	other := slices.IndexFunc(all, func(r migrate.Record) bool {
		open := r.From == d.Host && r.Source == migrate.OutcomeOpen || r.To == d.Host && r.Target == migrate.OutcomeOpen
		return open && !strings.HasPrefix(r.Key, KeyPrefix+d.ID)
	})
	adopt(d, k.log.ByKey)
	follow(d, k.log.Record)
	processes, err := k.processes(ctx, d)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	trees := migrate.Workloads(processes)
	if err == nil {
		compare(d, trees)
		exclude(d, trees, k.rulesOf(*d))
	}
	busy := other >= 0 || slices.ContainsFunc(processes, func(p migrate.Process) bool { return p.Migration != "" })
	closed := func(pid int) string { return k.planner.Closed(d.Host, migrate.Tree(processes, pid)) }
	if err == nil && !busy && d.Count(migrate.TreeWaiting)+d.Count(migrate.TreeMoving) == 0 && k.finish(ctx, d) {
		return nil
	}
	switch t := next(d, k.log.Record, closed, time.Now()); {
	case !d.Deadline.IsZero() && time.Now().After(d.Deadline):
		return k.expire(ctx, d)
	case err != nil:
		d.Waiting = migrate.Clip(err.Error(), reasonBytes)
	case t != nil:
		return k.move(ctx, d, t)
	case other >= 0:
		d.Waiting = fmt.Sprintf("migration %s from %s to %s is still in progress", all[other].ID, all[other].From, all[other].To)
	}
	return nil
}

func (k *Keeper) processes(ctx context.Context, d *migrate.Drain) ([]migrate.Process, error) {
	ctx, cancel := untilDeadline(ctx, d)
	defer cancel()
	return k.planner.Fleet.ProcessesOf(ctx, d.Host)
}

// untilDeadline keeps a query of the host from outlasting the drain's deadline by much.
func untilDeadline(ctx context.Context, d *migrate.Drain) (context.Context, context.CancelFunc) {
	if d.Deadline.IsZero() {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, max(time.Until(d.Deadline), patience))
}

func (k *Keeper) move(ctx context.Context, d *migrate.Drain, t *migrate.DrainedTree) error {
	if err := k.planner.Room(); err != nil {
		d.Waiting = err.Error()
		return nil
	}
	among, err := trust.NewScope(d.To, nil)
	if err != nil {
		return err
	}
	if !d.Deadline.IsZero() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, d.Deadline)
		defer cancel()
	}
	planned, surveyed, err := k.Plan(ctx, *d)
	if err != nil {
		d.Waiting = migrate.Clip(err.Error(), reasonBytes)
		return ctx.Err()
	}
	i := slices.IndexFunc(planned, func(p migrate.PlannedTree) bool { return isRoot(*t, p.Process) && p.Why == "" })
	if i < 0 { // it has changed since the listing, which the next step sees
		return nil
	}
	if noteCohorts(d, planned); planned[i].With != 0 {
		first := planned[i].With
		i = slices.IndexFunc(planned, func(p migrate.PlannedTree) bool { return p.PID == first })
	}
	if !ready(d, planned[i]) {
		return nil
	}
	r := plan.Request{
		PID: planned[i].PID, From: d.Host, To: migrate.AnyHost, Options: planned[i].Options, Blockers: planned[i].Blockers, Require: d.Require, Among: among.HasHost,
		Priority: d.Priority, Cause: "drain of " + d.Host, By: d.By, Key: nextKey(d), Start: planned[i].Start, TakeAddresses: !surveyed,
	}
	if err := k.placeWithCohort(ctx, d, t, planned, &r); err != nil {
		return err
	}
	if err := k.placing.Acquire(ctx, 1); err != nil {
		return err
	}
	release := sync.OnceFunc(func() { k.placing.Release(1) })
	defer release()
	defer time.AfterFunc(patience, release).Stop()
	_, err = k.planner.Move(ctx, r)
	adopt(d, k.log.ByKey)
	follow(d, k.log.Record) // it may be refused already
	return err
}

func (k *Keeper) expire(ctx context.Context, d *migrate.Drain) error {
	if err := k.stop(ctx, d, "the drain deadline"); err != nil {
		return err
	}
	for i, t := range d.Trees {
		if t.State == migrate.TreeWaiting {
			d.Trees[i].State, d.Trees[i].Why = migrate.TreeStays, strings.TrimSuffix("not started before the deadline: "+t.Why, ": ")
		}
	}
	d.State = migrate.DrainExpired
	return nil
}
