package coordinator_test

import (
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// eager has nothing but the cool-down and the budget to hold it back.
var eager = api.Balancing{Interval: 100 * time.Millisecond, Hold: time.Millisecond, CoolDown: time.Hour, Budget: 2}

// What the balancer has done, the next leader knows.
func TestBalancing(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 3, []int{2, 3})
	ctx, client := t.Context(), c.Operator()
	proposes := func(what string, holds func(api.Proposals) bool) {
		t.Helper()
		c.Eventually(what, func() bool {
			all, err := client.Proposals(ctx)
			return err == nil && holds(all)
		})
	}
	migrations := func(n int) (all []migrate.Report) {
		t.Helper()
		c.Eventually("the balancer has moved something", func() bool {
			all, _ = client.Migrations(ctx, api.Filter{})
			return len(all) >= n
		})
		if len(all) != n {
			t.Fatalf("there should be %d of %+v", n, all)
		}
		all[n-1] = c.Settle(client, all[n-1].ID, migrate.StateDone)
		return all
	}
	if b, err := client.Balancing(ctx); err != nil || b.On || b.Hold != time.Minute {
		t.Errorf("at first: %+v, %v", b, err)
	}
	c.World.SetDemand(2, 1)
	c.World.SetDemand(3, 1)
	must(t, second(client.SetBalancing(ctx, eager)), client.SetPolicy(ctx, migrate.Policy{Name: "stay", Match: migrate.Match{Command: "2"}, Never: true}))
	proposes("it proposes while it is off", func(all api.Proposals) bool {
		return len(all.Proposals) == 1 && all.Proposals[0].PID == 3 && all.BudgetLeft == 2
	})

	on := eager
	on.On = true
	must(t, second(client.SetBalancing(ctx, on)))
	if r := migrations(1)[0]; r.By != "the balancer" || !strings.HasPrefix(r.Terms.Cause, "host-a is overloaded: CPU load is 100%") {
		t.Errorf("%+v", r)
	}
	c.World.MustRunOnlyOn("host-b", 3)

	// It would be best for 3 to go back.
	c.Kill(c.Leader())
	c.World.AddProcess("host-b", 20)
	c.World.SetDemand(20, 1.5)
	c.World.SetDemand(2, 0)
	proposes("3 cools down", func(all api.Proposals) bool {
		return len(all.Unhelped) == 1 && strings.HasSuffix(all.Unhelped[0].Why, "cooling down after a move (1), pinned by policy stay (1)") && all.BudgetLeft == 1
	})
	must(t, second(client.RemovePolicy(ctx, "stay")))
	migrations(2)
	c.World.MustRunOnlyOn("host-a", 20)

	c.World.SetDemand(2, 0.5)
	proposes("the budget is spent", func(all api.Proposals) bool {
		return len(all.Proposals) == 1 && strings.Contains(all.Proposals[0].Waits, "budget")
	})
	measurements := 0
	for _, err := range client.Loads(ctx) {
		if must(t, err); measurements == 3 {
			break
		}
		measurements++
	}
	migrations(2)
}

// What it has in the queue does not run the next day, on a measurement of today.
func TestBalancerWithdraws(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{2, 3}, "host-c", "host-d")
	ctx, client := t.Context(), c.Operator()
	c.World.AddProcess("host-c", 9)
	c.World.SetDemand(2, 1)
	c.World.SetDemand(3, 1)
	holdSources(t, c)
	must(t, client.SetPolicy(ctx, migrate.Policy{Name: "one", Parallel: 1}))
	other, err := client.Move(ctx, api.MoveRequest{PID: 9, From: "host-c", To: "host-d"})
	must(t, err)
	c.Await(client, other.ID, inState(migrate.StatePrecopy))
	on := eager
	on.On = true
	must(t, second(client.SetBalancing(ctx, on)))
	var own []migrate.Report
	c.Eventually("it asks for a move", func() bool {
		own, _ = client.Migrations(ctx, api.Filter{Host: "host-a"})
		return len(own) > 0
	})
	must(t, second(client.SetBalancing(ctx, eager)))
	if r := c.Settle(client, own[0].ID, migrate.StateAborted); r.Reason != "cancelled by the balancer" {
		t.Errorf("%+v", r)
	}
}

func TestLoad(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 3, []int{2, 3})
	ctx, client := t.Context(), c.Operator()
	c.World.SetDemand(2, 3)
	c.World.SetDemand(3, 1)
	must(t, second(client.SetBalancing(ctx, eager)))

	// Events go on under the next leader.
	var last time.Time
	complete := 0
	for load, err := range client.Loads(ctx) {
		if must(t, err); load.At.Equal(last) {
			t.Errorf("twice: %+v", load)
		}
		if last = load.At; len(load.Hosts) < 2 {
			continue
		}
		if a := load.Hosts[0]; a.Demand != (api.Demand{Running: 2, Waiting: 2}) || len(a.Trees) != 2 || a.Trees[0].Wanted() != 3 || a.Processes != nil {
			t.Errorf("%+v", a)
		}
		if complete++; complete == 2 {
			c.Kill(c.Leader())
		} else if complete == 5 {
			break
		}
	}
	for e, err := range client.Events(ctx, new(uint64(0))) {
		if must(t, err); e.Kind != api.EventBegin && e.Kind != api.EventServers && e.Kind != api.EventMember {
			if e.Kind != api.EventBalancing || e.Balancing.Budget != 2 {
				t.Errorf("%+v", e)
			}
			break
		}
	}

	loadOf := func(client *api.Client) (h api.HostLoad) {
		c.Eventually("host-a tells its load", func() bool {
			h, _ = client.LoadOf(ctx, "host-a")
			return h.Name != ""
		})
		return h
	}
	if h := loadOf(client); len(h.Processes) != 2 {
		t.Errorf("%+v", h)
	}
	if h := loadOf(c.Client(trust.RoleViewer, "user?uid=1000")); len(h.Processes)+len(h.Trees) > 0 || h.Running != 2 {
		t.Errorf("another user sees %+v", h)
	}
	agent := c.Client(trust.RoleAgent, "host-b")
	if load, err := agent.Load(ctx); err != nil || len(load.Hosts)+len(load.Silent) != 1 {
		t.Errorf("an agent sees %+v, %v", load, err)
	}
	some := c.Client(trust.RoleOperator, "some?host=host-a")
	for i, tt := range []struct {
		err  error
		code string
	}{
		{second(agent.LoadOf(ctx, "host-a")), api.CodeForbidden},
		{second(agent.Balancing(ctx)), api.CodeForbidden},
		{second(some.Proposals(ctx)), api.CodeForbidden},
		{second(some.SetBalancing(ctx, eager)), api.CodeForbidden},
		{second(client.SetBalancing(ctx, api.Balancing{Interval: time.Millisecond})), api.CodeInvalid},
		{second(client.SetBalancing(ctx, api.Balancing{Hold: -1})), api.CodeInvalid},
		{second(client.SetBalancing(ctx, api.Balancing{Options: migrate.Options{Rehearse: true}})), api.CodeInvalid},
		{second(client.Move(ctx, api.MoveRequest{PID: 2, From: "host-a", To: "host-b", Key: "balance/1"})), api.CodeInvalid},
	} {
		if code(tt.err) != tt.code {
			t.Errorf("%d: %v, not %s", i, tt.err, tt.code)
		}
	}
	c.Agent("host-a").Kill()
	c.Eventually("host-a does not answer", func() bool { return code(second(client.LoadOf(ctx, "host-a"))) == api.CodeUnreachable })
}
