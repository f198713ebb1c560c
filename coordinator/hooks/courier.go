package hooks

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
)

// The pause between two tries is doubled from one to the other.
const (
	leastPause = 100 * time.Millisecond
	mostPause  = 30 * time.Second
)

// A courier tells the hooks of one migration.
type courier struct {
	k        *Keeper
	id       string
	logger   *slog.Logger
	requests chan *request    // has room for one, so that nobody waits for a hook to hand it in
	lanes    map[string]*lane // by hook
	over     context.Context  // ends when it does
	end      context.CancelFunc

	saving sync.Mutex // so that the latest is written last
	mu     sync.Mutex
	log    migrate.HookLog
}

// A request is for points before the decision.
type request struct {
	points   []migrate.Point
	found    []migrate.Finding
	answered chan struct{} // closed when that is set
}

// A lane is how the next migration of a process gets behind what one hook is told of this one.
type lane struct {
	wanted    context.Context // ends when no try is to be repeated
	supersede context.CancelFunc
	over      context.Context // ends when the last has been made
	end       context.CancelFunc
}

func newCourier(k *Keeper, l migrate.HookLog) *courier {
	c := &courier{
		k: k, id: l.Migration, log: l, logger: k.config.Logger.With(logline.KeyMigration, l.Migration),
		requests: make(chan *request, 1), lanes: map[string]*lane{},
	}
	c.over, c.end = context.WithCancel(context.Background())
	for _, hook := range l.Hooks {
		one := new(lane)
		one.over, one.end = context.WithCancel(c.over)
		one.wanted, one.supersede = context.WithCancel(one.over)
		c.lanes[hook] = one
	}
	return c
}

func (c *courier) run(ctx context.Context) {
	defer c.end()
	unsaved := false
	for c.save(ctx); ctx.Err() == nil; {
		_, more := c.k.config.Log.Latest()
		r, known := c.k.config.Log.Record(c.id)
		if point, over := lastPoint(r); over || !known {
			if unsaved {
				c.save(ctx)
			}
			c.reach(ctx, r, point)
			c.change(func(l *migrate.HookLog) { l.Over = true })
			c.save(ctx)
			return
		}
		select {
		case req := <-c.requests:
			if req.found = c.pass(ctx, req.points); ctx.Err() == nil {
				close(req.answered)
			}
			if unsaved = req.points[0].Frozen(); !unsaved { // the decision is not to wait behind it
				c.save(ctx)
			}
		case <-more:
		case <-ctx.Done():
		}
	}
}

// lastPoint is the one with which a migration has ended, if it has. Neither waits for the host that the process is not on.
func lastPoint(r migrate.Record) (migrate.Point, bool) {
	switch {
	case r.Target == migrate.OutcomeRunning, r.InPostCopy(), r.State == migrate.StateLost:
		return migrate.PostMove, true
	case r.Decision() == migrate.DecisionAbort && r.Source != migrate.OutcomeOpen:
		return migrate.Aborted, true
	}
	return "", false
}

// pass goes through points until there is something in the way.
func (c *courier) pass(ctx context.Context, points []migrate.Point) (found []migrate.Finding) {
	for _, point := range points {
		if len(found) > 0 || c.k.decided(c.id) {
			break
		}
		r, _ := c.k.config.Log.Record(c.id)
		found = c.reach(ctx, r, point)
	}
	return found
}

// expect notes a prediction, and reports whether there is anything to wait for at these points.
func (c *courier) expect(predictedMS float64, points []migrate.Point) bool {
	c.change(func(l *migrate.HookLog) { l.PredictedDowntimeMS = cmp.Or(predictedMS, l.PredictedDowntimeMS) })
	return slices.ContainsFunc(points, func(p migrate.Point) bool { return !p.Frozen() || len(c.hooksAt(p)) > 0 })
}

// hooksAt are as they are now: to remove one is the way out if it hangs.
func (c *courier) hooksAt(point migrate.Point) (all []migrate.Hook) {
	for _, name := range c.snapshot().Hooks {
		if h, _ := c.k.config.Settings.Hooks.Find(name); slices.Contains(h.Points, point) {
			all = append(all, h)
		}
	}
	return all
}

// reach calls the hooks of a point, and returns those of their answers for which a migration does not go on.
func (c *courier) reach(ctx context.Context, r migrate.Record, point migrate.Point) []migrate.Finding {
	hooks, call := c.hooksAt(point), c.k.call(r, c.snapshot(), point)
	objections := make([][]migrate.Finding, len(hooks))
	objected, object := context.WithCancel(ctx) // then the others are not tried again
	defer object()
	if point.Last() {
		for name, l := range c.lanes {
			if !slices.ContainsFunc(hooks, func(h migrate.Hook) bool { return h.Name == name }) {
				l.end()
			}
		}
	}
	var wg sync.WaitGroup
	for i, h := range hooks {
		wg.Go(func() {
			if l := c.lanes[h.Name]; point.Last() {
				c.deliver(ctx, l.wanted.Done(), h, call)
				c.save(ctx) // another may take hours
				l.end()
			} else if objections[i] = c.objection(h, c.deliver(ctx, objected.Done(), h, call)); objections[i] != nil {
				object()
			}
		})
	}
	wg.Wait()
	return slices.Concat(objections...)
}

func (c *courier) objection(h migrate.Hook, d migrate.Delivery) []migrate.Finding {
	switch {
	case d.Result == migrate.ResultVetoed:
		return []migrate.Finding{migrate.Findingf(migrate.CodeVetoed, "retry when the hook allows it", "hook %s vetoed the migration at %s: %s", d.Hook, d.Point, d.Detail)}
	case d.Result == migrate.ResultFailed && h.OnFailure == migrate.FailureAborts:
		return []migrate.Finding{migrate.Findingf(migrate.CodeHookFailed, "see migratectl hook log "+c.id, "hook %s failed at %s: %s", d.Hook, d.Point, d.Detail)}
	}
	return nil
}

// deliver tries until there is a result, unless there is one already. Only if ctx ends it is left pending.
func (c *courier) deliver(ctx context.Context, needless <-chan struct{}, h migrate.Hook, call migrate.HookCall) migrate.Delivery {
	d := c.delivery(h.Name, call.Point)
	if d.Result != migrate.ResultPending {
		return d
	}
	call.Hook, call.ID = h.Name, fmt.Sprintf("%s_%s_%s", c.id, call.Point, h.Name)
	body, _ := json.Marshal(call) // its numbers are finite
	patience := h.Timeout
	if call.Point.Last() {
		patience = h.RetryFor
	}
	end := time.Now().Add(patience)
	for pause := leastPause; d.Result == migrate.ResultPending; pause = min(2*pause, mostPause) {
		limit := h.Timeout
		if !call.Point.Last() {
			limit = time.Until(end)
		}
		err := c.k.try(ctx, limit, h, call, body)
		if ctx.Err() != nil {
			return d
		}
		d.Tries, d.MS, d.Result, d.Detail = d.Tries+1, max(0, migrate.Milliseconds(time.Since(d.At))), migrate.ResultDelivered, ""
		if err != nil {
			d.Result, d.Detail = migrate.ResultPending, migrate.Clip(err.Error(), maxDetailBytes)
		}
		c.note(d)
		switch _, vetoed := errors.AsType[veto](err); {
		case err == nil:
		case vetoed && !call.Point.Last():
			d.Result = migrate.ResultVetoed
		case time.Until(end) <= pause+leastPause: // a try takes time, too
			d.Result = migrate.ResultFailed
		case !c.pause(ctx, needless, pause, h.Name, call.Point):
			d.Result = migrate.ResultSuperseded
		}
	}
	if ctx.Err() != nil {
		return c.delivery(h.Name, call.Point)
	}
	c.note(d)
	c.k.config.Ended(d)
	c.logger.Info("hook", "hook", d.Hook, "point", d.Point, "result", d.Result, "tries", d.Tries, logline.KeyReason, d.Detail)
	return d
}

// pause waits before another try, and reports whether there is to be one.
func (c *courier) pause(ctx context.Context, needless <-chan struct{}, pause time.Duration, hook string, point migrate.Point) bool {
	for over := time.After(pause); ; {
		_, more := c.k.config.Log.Latest()
		if !point.Last() && c.k.decided(c.id) || !c.k.config.Settings.Hooks.Has(hook) {
			return false
		}
		select {
		case <-over:
			return true
		case <-more:
		case <-needless:
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// delivery is what the log has of a hook at a point, which may be nothing so far.
func (c *courier) delivery(hook string, point migrate.Point) migrate.Delivery {
	for _, d := range c.snapshot().Deliveries {
		if d.Hook == hook && d.Point == point {
			return d
		}
	}
	d := migrate.Delivery{Hook: hook, Point: point, Result: migrate.ResultPending, At: time.Now().UTC()}
	c.note(d)
	return d
}

func (c *courier) note(d migrate.Delivery) {
	c.change(func(l *migrate.HookLog) {
		if at := slices.IndexFunc(l.Deliveries, func(o migrate.Delivery) bool { return o.Hook == d.Hook && o.Point == d.Point }); at >= 0 {
			l.Deliveries[at] = d
		} else {
			l.Deliveries = append(l.Deliveries, d)
		}
	})
}

func (c *courier) change(f func(*migrate.HookLog)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f(&c.log)
}

func (c *courier) snapshot() migrate.HookLog {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := c.log
	l.Deliveries = slices.Clone(l.Deliveries)
	return l
}

// save returns when the replicated log has what this courier knows, or ctx has ended.
func (c *courier) save(ctx context.Context) {
	c.saving.Lock()
	defer c.saving.Unlock()
	for pause := leastPause; ctx.Err() == nil; pause = min(2*pause, time.Second) {
		err := c.k.config.Settings.HookLogs.Put(ctx, c.id, c.snapshot())
		if err == nil {
			return
		}
		c.logger.Warn("saving hook deliveries", logline.KeyError, err)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
}
