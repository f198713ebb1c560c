package scheduler

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// Hooks are called at the points before a decision. Where methods return findings, the migration is not to go on; they fail only if
// ctx ends, and return early if the migration is decided. What was called before, under whatever leader, is not called again.
type Hooks interface {
	// Any reports whether there is a hook at all.
	Any() bool
	// Matching are the names of those that are for a tree on a host.
	Matching(host string, tree []migrate.Process) []string
	// Begin makes them those of a migration that could move the tree, and calls them at pre-move.
	Begin(ctx context.Context, r migrate.Record, tree []migrate.Process, addresses []netip.Prefix) ([]migrate.Finding, error)
	// Has reports whether it has found any.
	Has(id string) bool
	// Call calls them at points, one after the other. predictedMS is zero if it is not known.
	Call(ctx context.Context, id string, predictedMS float64, points ...migrate.Point) ([]migrate.Finding, error)
}

func (w *worker) hooked() bool { return w.s.hooks != nil && w.s.hooks.Has(w.id) }

// FreezeHooks is an optional extension of [Hooks]. Without it, no migration that has a hook is armed.
type FreezeHooks interface {
	// InFreeze reports whether a migration has a hook at a point at which the process is frozen.
	InFreeze(id string) bool
}

// hookedInFreeze reports whether the commit may have to wait for a hook.
func (w *worker) hookedInFreeze() bool {
	if hooks, ok := w.s.hooks.(FreezeHooks); ok {
		return hooks.InFreeze(w.id)
	}
	return w.hooked()
}

// beforeMove calls hooks if a check finds that the process could move: they may take longer than a reservation lasts, and change what
// the process has. It reports whether the migration goes on.
func (w *worker) beforeMove(ctx context.Context, r migrate.Record) (bool, error) {
	if w.s.hooks == nil || !w.s.hooks.Any() {
		return true, nil
	}
	// What an earlier leader may have reserved would be in the way of a check.
	f, err := w.s.look(ctx, r, look{pid: r.PID, from: r.From, to: r.To, options: r.Options, awayOnly: w.inherited})
	switch {
	case err != nil || len(f.blockers) > 0:
	case !f.hookable && len(w.s.hooks.Matching(r.From, f.tree)) > 0:
		f.block(migrate.CodeVersion, "upgrade the agent", "the agent on %s, version %.60q, does not support hooks", r.From, w.s.versionOf(ctx, r.From))
	default:
		w.update(func(a *migrate.Attempt) { a.Waiting = "waiting for hooks" })
		f.blockers, err = w.s.hooks.Begin(ctx, r, f.tree, f.addresses)
		w.waiting("")
	}
	if err != nil {
		return false, err
	}
	if abort, is := f.overLimit(); is {
		return false, w.write(ctx, abort)
	}
	if len(f.blockers) > 0 {
		return false, w.write(ctx, migrate.PreflightDone{
			Command: f.command(r.PID), Blockers: f.blockers, Warnings: f.warnings, Reserved: w.inherited && f.answered, At: now(),
		})
	}
	r, _ = w.s.log.Record(w.id)
	return r.State == migrate.StatePending, nil
}

// beforeFreeze calls hooks and has readers give way, and lets the source go on unless it returns findings. A source that does not answer
// is attend's business.
func (w *worker) beforeFreeze(ctx context.Context, a migrate.Attempt) []migrate.Finding {
	if w.hooked() {
		if found, err := w.s.hooks.Call(ctx, w.id, a.PredictedMS, migrate.PreFreeze); err != nil || len(found) > 0 {
			return found
		}
	}
	moved, found := w.moveRoutesEarly(ctx)
	if len(found) > 0 || ctx.Err() != nil {
		return found
	}
	w.makeWay(ctx)
	_ = w.allowFreeze(ctx, moved) // which fails only if ctx ends
	return nil
}

// beforeResume calls the hooks for which the process stands still. A strict migration waits no longer than it may.
func (w *worker) beforeResume(ctx context.Context, r migrate.Record, a migrate.Attempt) ([]migrate.Finding, error) {
	if latest, _ := w.s.log.Record(w.id); latest.Armed { // the process may run already, so a hook that has gained these points is too late
		return nil, nil
	}
	limited := ctx
	if r.Options.Strict {
		var cancel context.CancelFunc
		limited, cancel = context.WithTimeout(ctx, r.Options.MaxDowntime-w.stood(a)-decisionTakes)
		defer cancel()
	}
	found, err := w.s.hooks.Call(limited, w.id, a.PredictedMS, migrate.PostFreeze, migrate.PreResume)
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return []migrate.Finding{migrate.Findingf(migrate.CodeHookFailed, "increase --max-downtime",
			"hooks would extend the downtime beyond %v", r.Options.MaxDowntime)}, nil
	}
	return found, err
}

// decisionTakes is about what is left then: the entry in the log, and the order to resume.
const decisionTakes = 10 * time.Millisecond

// stood is how long a process that is promised has stood still. The source's figure ends when the destination began to build it.
func (w *worker) stood(a migrate.Attempt) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	ms := a.Measured.DowntimeMS
	if !w.frozen.IsZero() {
		ms = max(ms, a.Measured.PhasesMS[migrate.PhaseStop]+migrate.Milliseconds(time.Since(w.frozen)))
	}
	return time.Duration(min(ms, migrate.Milliseconds(time.Hour)) * float64(time.Millisecond))
}

// refuse proposes to give up for what hooks have said.
func refuse(a migrate.Attempt, found []migrate.Finding) migrate.Decided {
	d := a.Abort(found[0].Detail)
	d.Blockers = found
	return d
}
