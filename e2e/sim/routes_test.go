package sim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/agent"
	"github.com/pagurus-project/pagurus/coordinator/hooks"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// One seed in routedEvery has routed addresses.
const routedEvery, firstRouted = 5, 2

// A route is the network's entry for a routed address.
type route struct {
	to   *host
	call string // orders the calls: one that a later call has overtaken has no effect
	// exposed says that a fault, or a hook in the freeze, has left the address without a detour.
	exposed bool
	rejects *host // the hook fails there
}

// useRouter adds the address hook's dispatcher to a coordinator, and returns its part of leading.
func (c *coordinator) useRouter(l *life) func(ctx context.Context, term uint64) (run func()) {
	var leading, calls uint64
	keeper := hooks.New(hooks.Config{
		Log: c.log, Settings: settings.New(c.log), Agents: agents{l}, Ended: func(migrate.Delivery) {}, Logger: l.logger,
		Address: func(string) string {
			calls++
			return fmt.Sprintf("%09d.%09d", leading, calls)
		},
	})
	c.router = hooks.NewRouter(keeper, c.log)
	c.scheduler.UseRouter(c.router)
	return func(ctx context.Context, term uint64) func() {
		leading = term
		wait := keeper.Lead(ctx)
		return func() {
			c.router.Lead(ctx)
			wait()
		}
	}
}

func (c *coordinator) setAddressHook(ctx context.Context) error {
	hook := migrate.Hook{Name: "route", Program: "route", Points: []migrate.Point{migrate.AddressAssign}, Timeout: 10 * time.Second}
	return settings.New(c.log).Hooks.Put(ctx, hook.Name, hook)
}

// RunHook is the address hook. The route changes at some moment while it runs, and it can fail before or after that.
func (g greeter) RunHook(ctx context.Context, req *migratev1.RunHookRequest) (*migratev1.RunHookResponse, error) {
	k, w := g.kernel, g.kernel.w
	var call migrate.AddressCall
	if err := errors.Join(json.Unmarshal(req.GetCall(), &call), k.try("calls the cloud")); err != nil {
		return nil, err
	}
	sleep(w.ctx, w.upTo(time.Second))
	r := w.routes[call.Address]
	if r.rejects == k.host {
		return nil, errors.New("the cloud rejects this host")
	}
	if call.HostAddress < r.call {
		return nil, errors.New("a later call has overtaken this one")
	}
	r.to, r.call, r.exposed = k.host, call.HostAddress, r.exposed || w.undetoured[call.Migration]
	sleep(ctx, w.upTo(time.Second))
	return &migratev1.RunHookResponse{}, k.try("has moved the route")
}

// Freeze notes a migration that freezes before its route has moved.
func (g greeter) Freeze(ctx context.Context, req *migratev1.FreezeRequest) (*migratev1.FreezeResponse, error) {
	w, id := g.kernel.w, req.GetRef().GetMigration()
	for _, p := range w.records[id].Addresses {
		if r := w.routes[p.Addr()]; r != nil && !req.GetDetour() && r.to.name != w.records[id].To {
			w.undetoured[id] = true
		}
	}
	return g.agentServer.Freeze(ctx, req)
}

func (d device) OpenDetour(detour agent.Detour) (err error) {
	if err = d.try("opens the detour"); err == nil {
		d.detours[detour.Migration] = detour
	}
	return err
}

func (d device) CloseDetour(migration string) (err error) {
	if err = d.try("closes the detour"); err == nil {
		delete(d.detours, migration)
	}
	return err
}

func (h *host) hasDetour(a netip.Addr, side migrate.Side, peer *host) bool {
	for _, d := range h.detours {
		if d.Side == side && d.Peer == peer.name && slices.Contains(d.Addresses, a) {
			return true
		}
	}
	return false
}

// judgeRoute checks that clients reach a running process, wherever its route leads.
func (w *world) judgeRoute(p *program) {
	a, home := p.address.Addr(), w.where(p)
	r := w.routes[a]
	if r == nil || r.to == nil || home == nil || r.to == home || r.exposed || !r.to.lost.IsZero() {
		return
	}
	if !home.hasDetour(a, migrate.SideSource, r.to) || !r.to.hasDetour(a, migrate.SideTarget, home) {
		w.violate("I3: process %d runs on %s, and its route leads to %s without a detour", p.pid, home.name, r.to.name)
	}
}

// removeStranded removes the routed addresses of a source that has vanished after an abort. Nothing awaits it that could be
// fenced, and to the coordinators it may still serve its clients through the detour.
func (w *world) removeStranded() {
	for _, id := range w.ids {
		r := w.records[id]
		if w.routes == nil || !r.Settled() || r.Decision() == migrate.DecisionCommit || w.host(r.To).journal["migrations/"+id+"-target.json"] == nil {
			continue
		}
		if source := w.host(r.From); !source.gone || r.Source == migrate.OutcomeFenced || time.Since(source.lost) < 5*time.Minute {
			continue
		}
		for _, p := range r.Addresses {
			_ = w.request("address rm", func(ctx context.Context, c *coordinator) error {
				_, err := c.keeper.Remove(ctx, p.Addr())
				return err
			})
		}
	}
}

// routeUnrest is the part of unrest for routed addresses.
func (w *world) routeUnrest() string {
	for _, h := range w.hosts {
		if len(h.detours) > 0 {
			return fmt.Sprintf("I4: %s has a detour", h.name)
		}
	}
	for _, p := range w.programs {
		if r, home := w.routes[p.address.Addr()], w.where(p); r != nil && home != nil && r.to != home {
			return fmt.Sprintf("I2: process %d runs on %s, and its route leads to %s", p.pid, home.name, r.to.name)
		}
	}
	return ""
}

// TestRouted interrupts a migration from host-a to host-b when its route has just moved.
func TestRouted(t *testing.T) {
	for _, c := range []struct {
		name  string
		fault func(*world)
		state migrate.State
	}{
		{"no fault", func(*world) {}, migrate.StateDone},
		{"the hook fails", func(w *world) { w.host("host-b").fails = 1 }, migrate.StateAborted},
		{"cancellation", func(w *world) { w.cancel(nil, 0) }, migrate.StateAborted},
		{"the source agent dies", func(w *world) { w.crash(&w.host("host-a").node, 2*time.Minute) }, migrate.StateAborted},
		{"the destination agent dies", func(w *world) { w.crash(&w.host("host-b").node, 2*time.Minute) }, migrate.StateAborted},
		{"the source vanishes", func(w *world) { w.vanish(&w.host("host-a").node, 0) }, migrate.StateAborted},
		{"the source vanishes before the route has returned", func(w *world) {
			w.host("host-b").fails = 1
			w.script["has resumed"] = func() { w.after(50*time.Millisecond, func() { w.vanish(&w.host("host-a").node, 0) }) }
		}, migrate.StateAborted},
		{"the coordinators restart", func(w *world) { w.crashServers(nil, time.Second) }, migrate.StateDone},
	} {
		t.Run(c.name, func(t *testing.T) {
			for n := range uint64(10) {
				var record migrate.Record
				r := simulate(t, firstRouted+n*routedEvery, nil, func(w *world) {
					p := w.programs[0]
					w.arms, w.script = true, map[string]func(){"has moved the route": func() {
						if w.where(p) != w.host("host-a") {
							w.violate("the process does not run while its route moves")
						}
						c.fault(w)
					}}
					id := w.move(p, w.host("host-a"), w.host("host-b"), migrate.Options{})
					w.settle()
					record = w.records[id]
				})
				if r.Violation != "" || record.State != c.state || c.name == "no fault" && !record.Armed {
					t.Errorf("seed %d: it is %s (%s), armed %t: %s", r.Seed, record.State, record.Reason, record.Armed, r.Violation)
				}
			}
		})
	}
}

// A route that cannot return after an abort keeps its detour during the next migration.
func TestRouteCannotReturn(t *testing.T) {
	for n := range uint64(20) {
		var first, second migrate.Record
		r := simulate(t, firstRouted+n*routedEvery, nil, func(w *world) {
			p, source := w.programs[0], w.host("host-a")
			w.script = map[string]func(){"has moved the route": func() {
				w.host("host-b").fails, w.routes[p.address.Addr()].rejects = 1, source
			}}
			aborted := w.move(p, source, w.host("host-b"), migrate.Options{})
			sleep(w.ctx, time.Minute)
			id := w.move(p, source, w.host([]string{"host-b", "host-c"}[n%2]), migrate.Options{})
			w.settle()
			first, second = w.records[aborted], w.records[id]
		})
		if r.Violation != "" || first.State != migrate.StateAborted || second.State != migrate.StateDone {
			t.Errorf("seed %d: the migrations are %s and %s (%s): %s", r.Seed, first.State, second.State, second.Reason, r.Violation)
		}
	}
}
