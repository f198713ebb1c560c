package hooks

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
)

// RouterLog is the replicated log as a Router needs it.
type RouterLog interface {
	settings.Log
	Unsettled() []migrate.Record
	Addresses() (all []migrate.Address, index uint64)
}

// A Router calls address hooks so that each routed service address leads to its owner.
//
// A migration moves the route before it commits, so a failing hook aborts it. Every assignment is recorded as unconfirmed
// before the hook is called. Any leader can therefore compare routes with owners and repair the difference after an abort,
// a revert or a failover. Calls for one address never overlap.
type Router struct {
	hooks  *Keeper
	log    RouterLog
	routes settings.Table[route]
	locks  sync.Map // *sync.Mutex by netip.Addr
}

var (
	_ scheduler.Router      = (*Router)(nil)
	_ scheduler.RouteWaiter = (*Router)(nil)
)

// A route is the last assignment of an address.
type route struct {
	Address netip.Addr `json:"address"`
	Host    string     `json:"host"`
	// Confirmed lists the hooks once all of them have succeeded. Until then, traffic may go to any host.
	Confirmed []string `json:"confirmed,omitempty"`
	Error     string   `json:"error,omitempty"`
}

// NewRouter returns a router that calls hooks while the keeper leads.
func NewRouter(hooks *Keeper, log RouterLog) *Router {
	return &Router{hooks: hooks, log: log, routes: settings.NewTable[route](log, "route")}
}

// Check returns the blockers for routing addresses to a host.
func (r *Router) Check(ctx context.Context, addresses []netip.Addr, host string) (blockers []migrate.Finding) {
	for _, a := range addresses {
		if len(r.hooks.addressHooks(a, migrate.AddressAssign)) == 0 {
			blockers = append(blockers, migrate.Findingf(migrate.CodeAddressMissing,
				"add one with: migratectl hook set NAME --at address-assign --program PROGRAM",
				"service address %v is routed, and no address hook is set to move its route to %s", a, host))
		} else if _, err := r.hooks.callAddressHooks(ctx, migrate.AddressCall{Point: migrate.AddressCheck, Address: a, Host: host}); err != nil {
			blockers = append(blockers, migrate.Findingf(migrate.CodeHookFailed, "fix the hook, or choose another host",
				"cannot route service address %v to %s: %v", a, host, err))
		}
	}
	return blockers
}

// Assign routes an address to the destination of an undecided migration, unless that is confirmed already.
func (r *Router) Assign(ctx context.Context, a netip.Addr, m migrate.Record) error {
	return r.exclusively(ctx, a, func(ctx context.Context) error {
		if r.hooks.decided(m.ID) {
			return errors.New("the migration has ended")
		}
		if r.routes.Has(a.String()) && r.current(a, m.To) {
			return nil
		}
		return r.assign(ctx, a, m.To, m.ID)
	})
}

// Reconcile routes an address to its owner, or releases it if it has none, unless that is confirmed already.
func (r *Router) Reconcile(ctx context.Context, a netip.Addr) error {
	return r.exclusively(ctx, a, func(ctx context.Context) error { return r.reconcile(ctx, a) })
}

// Await returns when the route of an address is confirmed to lead to its owner. [Router.Lead] calls the hooks.
func (r *Router) Await(ctx context.Context, a netip.Addr) error {
	pending := errors.New("the route is not confirmed")
	for {
		err := r.exclusively(ctx, a, func(context.Context) error { // a running call may not be in the log yet
			if owner := r.owners()[a]; owner != "" && !r.current(a, owner) {
				return pending
			}
			return nil
		})
		if !errors.Is(err, pending) || !wait.Sleep(ctx, reconcileEvery) {
			return err
		}
	}
}

// Pending reports whether the last assignment of an address was to host, and has not succeeded.
func (r *Router) Pending(a netip.Addr, host string) bool {
	last, _ := r.routes.Find(a.String())
	return last.Host == host && len(last.Confirmed) == 0
}

// Refresh is Reconcile without trust in earlier results: a router may have lost its table.
func (r *Router) Refresh(ctx context.Context, a netip.Addr) error {
	return r.exclusively(ctx, a, func(ctx context.Context) error {
		if r.routes.Has(a.String()) && !r.migrating(a) {
			if err := r.routes.Remove(ctx, a.String()); err != nil {
				return err
			}
		}
		return r.reconcile(ctx, a)
	})
}

// Failure returns the error of the last assignment of an address, or "".
func (r *Router) Failure(a netip.Addr) string {
	last, _ := r.routes.Find(a.String())
	return last.Error
}

// exclusively runs f under the lock of an address. If ctx ends, f still runs to completion: an interrupted hook could take
// effect after the call that undoes it.
func (r *Router) exclusively(ctx context.Context, a netip.Addr, f func(context.Context) error) error {
	r.hooks.mu.Lock()
	term := r.hooks.term
	r.hooks.mu.Unlock()
	if term == nil || term.Err() != nil {
		return scheduler.ErrNotLeading
	}
	stored, _ := r.locks.LoadOrStore(a, new(sync.Mutex))
	mu, done := stored.(*sync.Mutex), make(chan error, 1)
	go func() {
		mu.Lock()
		defer mu.Unlock()
		done <- f(term)
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// migrating reports whether an undecided migration controls the route.
func (r *Router) migrating(a netip.Addr) bool {
	return slices.ContainsFunc(r.log.Unsettled(), func(m migrate.Record) bool { return m.HoldsAddress(a) && m.Decision() == migrate.DecisionNone })
}

// owners maps routed addresses to their hosts.
func (r *Router) owners() map[netip.Addr]string {
	all, _ := r.log.Addresses()
	owners := make(map[netip.Addr]string)
	for _, a := range all {
		if a.Prefix.IsSingleIP() && !a.Leaving {
			owners[a.Prefix.Addr()] = a.Host
		}
	}
	return owners
}

// current reports whether no hook has to be called for an address. owner is "" if the address was removed.
func (r *Router) current(a netip.Addr, owner string) bool {
	hooks := r.hooks.addressHooks(a, migrate.AddressAssign)
	last, assigned := r.routes.Find(a.String())
	if !assigned {
		return owner == "" || len(hooks) == 0
	}
	unconfirmed := func(h migrate.Hook) bool { return !slices.Contains(last.Confirmed, h.Name) }
	return last.Host == owner && len(last.Confirmed) > 0 && !slices.ContainsFunc(hooks, unconfirmed)
}

func (r *Router) reconcile(ctx context.Context, a netip.Addr) error {
	if r.migrating(a) { // read before the owner, which changes with the decision
		return nil
	}
	switch owner := r.owners()[a]; {
	case r.current(a, owner):
		return nil
	case owner != "":
		return r.assign(ctx, a, owner, "")
	}
	last, _ := r.routes.Find(a.String())
	if _, err := r.hooks.callAddressHooks(ctx, migrate.AddressCall{Point: migrate.AddressRelease, Address: a, Host: last.Host}); err != nil {
		return err
	}
	return r.routes.Remove(ctx, a.String())
}

func (r *Router) assign(ctx context.Context, a netip.Addr, host, migration string) error {
	last, _ := r.routes.Find(a.String())
	if last.Host != host || len(last.Confirmed) > 0 {
		last = route{Address: a, Host: host}
		if err := r.routes.Put(ctx, a.String(), last); err != nil {
			return err
		}
	}
	called, err := r.hooks.callAddressHooks(ctx, migrate.AddressCall{Point: migrate.AddressAssign, Address: a, Host: host, Migration: migration})
	if err == nil && len(called) == 0 {
		err = errors.New("its address hook was removed")
	}
	if err == nil {
		return r.routes.Put(ctx, a.String(), route{Address: a, Host: host, Confirmed: called})
	}
	err = fmt.Errorf("cannot route service address %v to %s: %w", a, host, err)
	if last.Error == err.Error() {
		return err
	}
	last.Error = err.Error()
	return errors.Join(err, r.routes.Put(ctx, a.String(), last))
}

// reconcileEvery is how often routes are compared with owners.
const reconcileEvery = time.Second

// Lead repairs routes until ctx ends. It must be called after [Keeper.Lead].
func (r *Router) Lead(ctx context.Context) {
	var repairs sync.WaitGroup
	defer repairs.Wait()
	var repairing sync.Map // by netip.Addr
	for {
		owners := r.owners()
		for _, last := range r.routes.All() {
			if _, owned := owners[last.Address]; !owned {
				owners[last.Address] = ""
			}
		}
		for a, owner := range owners {
			if _, busy := repairing.Load(a); !busy && !r.current(a, owner) {
				repairing.Store(a, true)
				repairs.Go(func() {
					defer repairing.Delete(a)
					r.repair(ctx, a)
				})
			}
		}
		select {
		case <-time.After(reconcileEvery):
		case <-ctx.Done():
			return
		}
	}
}

// repair retries with exponential backoff until the route is right or ctx ends.
func (r *Router) repair(ctx context.Context, a netip.Addr) {
	for pause := leastPause; ; pause = min(2*pause, mostPause) {
		err := r.Reconcile(ctx, a)
		if err == nil || ctx.Err() != nil {
			return
		}
		r.hooks.config.Logger.Error("address hook failed; retrying", "address", a.String(), logline.KeyError, err)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}
