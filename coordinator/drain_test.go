package coordinator_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/migrate"
)

func awaitDrain(t *testing.T, c *clustertest.Cluster, client *api.Client, what string, is func(migrate.Drain) bool) (d migrate.Drain) {
	t.Helper()
	c.Eventually(what, func() bool {
		var err error
		d, err = client.DrainOf(t.Context(), "host-a")
		return err == nil && is(d)
	})
	return d
}

func moving(n int) func(migrate.Drain) bool {
	return func(d migrate.Drain) bool { return d.Count(migrate.TreeMoving) == n }
}

func ended(d migrate.Drain) bool { return d.State != migrate.DrainRunning }

// A drain goes on when all coordinators were gone, and under one more leader.
func TestDrain(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 3, []int{2, 3, 4, 5, 6, 7, 8}, "host-c")
	ctx, client := t.Context(), c.Operator()
	must(t, client.SetPolicy(ctx, migrate.Policy{Name: "stay", Match: migrate.Match{Command: "5"}, Never: true}))
	letGo := holdSources(t, c)
	must(t, second(client.Drain(ctx, "host-a", api.DrainRequest{})))
	awaitDrain(t, c, client, "two move", moving(2))
	for _, name := range c.Running() {
		c.Kill(name)
	}
	for _, name := range c.Lost() {
		c.Boot(name)
	}
	c.World.AddProcess("host-a", 9)
	awaitDrain(t, c, client, "a new process is found", func(d migrate.Drain) bool { return len(d.Trees) == 8 && moving(2)(d) })
	letGo()
	awaitDrain(t, c, client, "two have moved", func(d migrate.Drain) bool { return d.Count(migrate.TreeMoved) >= 2 })
	c.Kill(c.Leader())

	d := awaitDrain(t, c, client, "it ends", ended)
	arrived := make(map[string]int)
	for _, tree := range d.Trees {
		if tree.PID != 5 {
			arrived[tree.To]++
			c.World.MustRunOnlyOn(tree.To, tree.PID)
		} else if tree.State != migrate.TreeStays || !strings.Contains(tree.Why, "policy stay") || tree.Attempts != 1 {
			t.Errorf("%+v", tree)
		}
	}
	if d.State != migrate.DrainDone || arrived["host-b"]+arrived["host-c"] != 7 || arrived["host-b"] < 2 || arrived["host-c"] < 2 {
		t.Errorf("%+v", d)
	}

	must(t, second(client.RemovePolicy(ctx, "stay")), second(client.Drain(ctx, "host-a", api.DrainRequest{To: []string{"host-c"}})))
	if d := awaitDrain(t, c, client, "it ends again", ended); d.Count(migrate.TreeMoved) != 8 || len(d.Trees) != 8 {
		t.Errorf("%+v", d)
	}
	c.World.MustRunOnlyOn("host-c", 5)
}

func TestDrainIsStopped(t *testing.T) {
	t.Parallel()
	for _, how := range []migrate.DrainState{migrate.DrainExpired, migrate.DrainUndone} {
		t.Run(string(how), func(t *testing.T) {
			c := withHosts(t, 1, []int{2, 3})
			ctx, client := t.Context(), c.Operator()
			letGo := holdSources(t, c)
			must(t, second(client.Drain(ctx, "host-a", api.DrainRequest{MaxParallel: 1})))
			id := awaitDrain(t, c, client, "one moves", moving(1)).Trees[0].Migration
			c.Await(client, id, inState(migrate.StatePrecopy))
			var d migrate.Drain
			var err error
			if how == migrate.DrainUndone {
				d, err = client.Undrain(ctx, "host-a")
			} else if _, err = client.Drain(ctx, "host-a", api.DrainRequest{Within: time.Nanosecond}); err == nil {
				d = awaitDrain(t, c, client, "it ends", ended)
			}
			letGo()
			if err != nil || d.State != how || d.Trees[0].State != migrate.TreeStays || d.Migrations != 1 {
				t.Fatalf("%+v, %v", d, err)
			}
			c.Settle(client, id, migrate.StateAborted)
			c.World.MustRunOnlyOn("host-a", 2)
			c.World.MustRunOnlyOn("host-a", 3)
			if hosts, err := client.Hosts(ctx); err != nil || hosts[0].Unschedulable == (how == migrate.DrainUndone) {
				t.Errorf("%+v, %v", hosts, err)
			}
		})
	}
}

// What was on its way to a host leaves it again; what had not begun does not come.
func TestDrainWaitsForArrivals(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, nil)
	ctx, client := t.Context(), c.Operator()
	must(t, client.SetLimits(ctx, migrate.Limits{Incoming: 1}))
	letGo := holdSources(t, c)
	var ids []string
	for _, pid := range []int{2, 3} {
		c.World.AddProcess("host-b", pid)
		r, err := client.Move(ctx, api.MoveRequest{PID: pid, From: "host-b", To: "host-a"})
		must(t, err)
		ids = append(ids, r.ID)
		c.Await(client, ids[0], inState(migrate.StatePrecopy))
	}
	must(t, second(client.Drain(ctx, "host-a", api.DrainRequest{})))
	c.Settle(client, ids[1], migrate.StateRefused)
	awaitDrain(t, c, client, "it waits", func(d migrate.Drain) bool { return strings.Contains(d.Waiting, ids[0]) })
	letGo()
	if d := awaitDrain(t, c, client, "it ends", ended); d.Count(migrate.TreeMoved) != 1 {
		t.Errorf("%+v", d)
	}
	c.World.MustRunOnlyOn("host-b", 2)
}

// Neither a destination that is lost nor a tree whose hours have not come holds the others up; nor does a host that hangs keep a drain
// from being undone.
func TestDrainGoesAround(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{2, 3, 4}, "host-c")
	ctx, client := t.Context(), c.Operator()
	must(t, client.SetPolicy(ctx, migrate.Policy{Name: "later", Match: migrate.Match{Command: "2"}, Hours: later()}))
	letGo := holdSources(t, c)
	must(t, second(client.Drain(ctx, "host-a", api.DrainRequest{MaxParallel: 1})))
	first := awaitDrain(t, c, client, "one moves", moving(1)).Trees[1]
	c.Await(client, first.Migration, inState(migrate.StatePrecopy))
	c.Agent(first.To).Kill()
	must(t, second(client.Cancel(ctx, first.Migration)))
	letGo()
	awaitDrain(t, c, client, "the last has moved", func(d migrate.Drain) bool {
		return d.Trees[2].State == migrate.TreeMoved && strings.Contains(d.Waiting, "the hours of policy later")
	})

	hangs, over := make(chan struct{}), make(chan struct{})
	defer close(over)
	hang := sync.OnceFunc(func() { close(hangs) })
	c.World.OnStep(func(_ string, step agenttest.Step) {
		if step == agenttest.Inspect {
			hang()
			<-over
		}
	})
	must(t, second(client.RemovePolicy(ctx, "later")))
	c.Reach("the source hangs", hangs)
	patient, cancel := context.WithTimeout(ctx, clustertest.Patience)
	defer cancel()
	must(t, second(client.Undrain(patient, "host-a")))
}

// A host that hangs in its drain keeps neither the drain of another one from beginning a migration, nor from giving it up at its deadline.
func TestDrainsSideBySide(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{2}, "host-c")
	c.World.AddProcess("host-c", 3)
	ctx, client := t.Context(), c.Operator()
	hangs, over := make(chan struct{}), make(chan struct{})
	defer close(over)
	hang := sync.OnceFunc(func() { close(hangs) })
	c.World.OnStep(func(host string, step agenttest.Step) {
		if host == "host-c" && step == agenttest.Inspect {
			hang()
			<-over
		} else if step == agenttest.Progress {
			<-over
		}
	})
	must(t, second(client.Drain(ctx, "host-c", api.DrainRequest{})))
	c.Reach("the source hangs", hangs)
	must(t, second(client.Drain(ctx, "host-a", api.DrainRequest{})))
	awaitDrain(t, c, client, "one moves", moving(1))
	must(t, second(client.Drain(ctx, "host-a", api.DrainRequest{Within: time.Second})))
	if d := awaitDrain(t, c, client, "it ends", ended); d.State != migrate.DrainExpired || !strings.Contains(d.Trees[0].Why, "the drain deadline") {
		t.Errorf("%+v", d)
	}
}
