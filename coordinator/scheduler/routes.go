package scheduler

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"strings"
	"sync"

	"github.com/pagurus-project/pagurus/migrate"
)

// A Router moves the routes of routed (/32 and /128) service addresses.
type Router interface {
	// Check returns the blockers for routing addresses to a host.
	Check(ctx context.Context, addresses []netip.Addr, host string) []migrate.Finding
	// Assign routes an address to the destination of an undecided migration. It may be repeated.
	Assign(ctx context.Context, a netip.Addr, r migrate.Record) error
	// Reconcile routes an address to its owner if it may lead elsewhere.
	Reconcile(ctx context.Context, a netip.Addr) error
}

// UseRouter sets the router. It must be called before Lead.
func (s *Scheduler) UseRouter(r Router) { s.router = r }

// routed selects the addresses that the router is responsible for.
func (s *Scheduler) routed(all []netip.Prefix) (routed []netip.Addr) {
	for _, p := range all {
		if s.router != nil && p.IsSingleIP() {
			routed = append(routed, p.Addr())
		}
	}
	return routed
}

// eachRoute calls f concurrently for those addresses that are routed, and returns the first error.
func (s *Scheduler) eachRoute(addresses []netip.Prefix, f func(netip.Addr) error) error {
	routed := s.routed(addresses)
	errs := make([]error, len(routed))
	var wg sync.WaitGroup
	for i, a := range routed {
		wg.Go(func() { errs[i] = f(a) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}

func (s *Scheduler) assignRoutes(ctx context.Context, r migrate.Record) error {
	return s.eachRoute(r.Addresses, func(a netip.Addr) error { return s.router.Assign(ctx, a, r) })
}

func hookFailed(err error) []migrate.Finding {
	return []migrate.Finding{migrate.Findingf(migrate.CodeHookFailed, "fix the hook and retry", "%v", err)}
}

// moveRoutes is the last step before COMMIT, for the routes that have not moved early. The destination already holds the packets that arrive for the addresses.
// It returns blockers if the migration must abort, and an error only if ctx ends.
func (w *worker) moveRoutes(ctx context.Context, r migrate.Record, a migrate.Attempt) ([]migrate.Finding, error) {
	if latest, _ := w.s.log.Record(w.id); latest.Armed {
		return nil, nil
	}
	limited := ctx
	if r.Options.Strict {
		var cancel context.CancelFunc
		limited, cancel = context.WithTimeout(ctx, r.Options.MaxDowntime-w.stood(a)-decisionTakes)
		defer cancel()
	}
	switch err := w.s.assignRoutes(limited, r); {
	case err == nil:
		return nil, nil
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case errors.Is(err, context.DeadlineExceeded) && limited.Err() != nil:
		return []migrate.Finding{migrate.Findingf(migrate.CodeHookFailed, "raise --max-downtime",
			"the address hook did not finish within the downtime limit of %v", r.Options.MaxDowntime)}, nil
	default:
		return hookFailed(err), nil
	}
}

// restoreRoutes starts to route the addresses of an aborted migration back to the source. The returned function waits for
// the result and adds a failure to the source's event, so that the report shows it.
func (w *worker) restoreRoutes(ctx context.Context, r migrate.Record) func(migrate.SourceSettled) migrate.SourceSettled {
	done := make(chan error, 1)
	go func() {
		done <- w.s.eachRoute(r.Addresses, func(a netip.Addr) error { return w.s.router.Reconcile(ctx, a) })
	}()
	return func(e migrate.SourceSettled) migrate.SourceSettled {
		if err := <-done; err != nil {
			e.Lost = strings.TrimPrefix(e.Lost+", the service may be unreachable until a retry restores its route (see migratectl address ls): "+err.Error(), ", ")
		}
		return e
	}
}
