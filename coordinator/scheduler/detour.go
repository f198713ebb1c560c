package scheduler

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Routes move while the process runs, if both agents can open a detour, which serves clients through either host:
//
//  1. repairRoutes      in preflight, the routes lead to the source;
//  2. moveRoutesEarly   after pre-copy, the detour opens and the hooks run. An ordinary freeze follows;
//  3. awaitRoutes       after an abort, the routes return;
//  4. forget            the detour closes.
//
// Without a detour, the hooks run in the freeze.

// A RouteWaiter is an optional extension of [Router]. Without it, no detour is opened.
type RouteWaiter interface {
	// Await returns when the route of an address is known to lead to its owner.
	Await(ctx context.Context, a netip.Addr) error
	// Pending reports whether the last assignment of an address was to host, and has not succeeded.
	Pending(a netip.Addr, host string) bool
}

// wantsDetour reports whether a migration will move routes.
func (s *Scheduler) wantsDetour(r migrate.Record) bool {
	_, can := s.router.(RouteWaiter)
	return can && !r.Options.Rehearse && len(s.routed(r.Addresses)) > 0
}

// repairRoutes finishes the return of routes after an earlier abort, whose detour this migration replaces.
func (w *worker) repairRoutes(ctx context.Context, addresses []netip.Prefix) {
	if err := w.s.eachRoute(addresses, func(a netip.Addr) error { return w.s.router.Reconcile(ctx, a) }); err != nil {
		w.logger.Warn("a route does not lead to the source", logline.KeyError, err) // the migration may be the way out
	}
}

// moveRoutesEarly reports whether the routes now lead to the destination. It returns blockers if the migration must abort.
func (w *worker) moveRoutesEarly(ctx context.Context) (moved bool, blockers []migrate.Finding) {
	r, _ := w.s.log.Record(w.id)
	if !w.s.wantsDetour(r) || r.Armed {
		return r.Armed, nil
	}
	// If repairRoutes has failed, clients may depend on the earlier detour, which a new one would replace.
	if slices.ContainsFunc(w.s.routed(r.Addresses), func(a netip.Addr) bool { return w.s.router.(RouteWaiter).Pending(a, r.From) }) {
		w.logger.Warn("a route has not returned to the source; the address hook will run in the freeze")
		return false, nil
	}
	for _, side := range []migrate.Side{migrate.SideTarget, migrate.SideSource} {
		err := w.s.reach(ctx, r.Host(side), func(ctx context.Context, agent migratev1.AgentClient) error {
			resp, err := agent.Freeze(ctx, &migratev1.FreezeRequest{Ref: w.refOn(r, side), Detour: true})
			if err == nil && !resp.GetDetour() {
				err = errors.New("the agent is of an earlier release")
			}
			return err
		})
		if err != nil {
			w.logger.Warn("cannot open a detour; the address hook will run in the freeze", logline.KeyHost, r.Host(side), logline.KeyError, Message(err))
			return false, nil
		}
	}
	w.update(func(a *migrate.Attempt) { a.Waiting = "waiting for the address hook" })
	defer w.waiting("")
	err := w.s.assignRoutes(ctx, r)
	if err != nil && ctx.Err() == nil {
		return false, hookFailed(err)
	}
	return err == nil, nil
}

// awaitRoutes returns when an ended migration's detour is no longer needed. No route returns to a fenced source.
func (w *worker) awaitRoutes(ctx context.Context, r migrate.Record) error {
	if !w.s.wantsDetour(r) || r.Decision() == migrate.DecisionCommit || r.State == migrate.StateRefused || r.Source == migrate.OutcomeFenced {
		return nil
	}
	return w.s.eachRoute(r.Addresses, func(a netip.Addr) error { return w.s.router.(RouteWaiter).Await(ctx, a) })
}
