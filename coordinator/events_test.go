package coordinator_test

import (
	"context"
	"fmt"
	"iter"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// hear follows events from now on. until returns those that came before the labels of host-b.
func hear(t *testing.T, client *api.Client) (until func() []string) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*clustertest.Patience)
	next, stop := iter.Pull2(client.Events(ctx, nil))
	if e, err, _ := next(); err != nil || e.Kind != api.EventBegin {
		t.Fatalf("it begins with %+v, %v", e, err)
	}
	var heard []string
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer stop()
		for e, err, _ := next(); e.Name != "host-b"; e, err, _ = next() {
			switch {
			case err != nil:
				t.Error(err)
				return
			case e.Kind == api.EventMember:
			case e.Migration != nil:
				heard = append(heard, fmt.Sprintf("%d %s", e.Migration.PID, e.Migration.State))
			default:
				heard = append(heard, fmt.Sprintf("%s %s %t", e.Kind, e.Name, e.Removed))
			}
		}
	}()
	t.Cleanup(func() { cancel(); <-done })
	return func() []string { <-done; return heard }
}

// No event is lost or doubled while one leader after the other is.
func TestEvents(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 3, []int{7})
	ctx, client := t.Context(), c.Operator()
	must(t, client.SetLimits(ctx, migrate.Limits{Cluster: 9}))
	viewer, agent := hear(t, c.Client(trust.RoleViewer, "eve")), hear(t, c.Client(trust.RoleAgent, "host-b"))

	c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateDone)
	migration := []string{"7 PENDING", "7 PRECOPY", "7 COMMITTED", "7 COMMITTED", "7 DONE"}
	want := migration
	for i := range 30 {
		name := fmt.Sprint("p", i)
		must(t, client.SetPolicy(ctx, migrate.Policy{Name: name}))
		want = append(want, "policy "+name+" false")
		if i == 10 || i == 20 {
			for _, lost := range c.Lost() {
				c.Boot(lost)
			}
			c.Kill(c.Leader())
		}
	}
	must(t, second(client.RemovePolicy(ctx, "p0")), client.Label(ctx, "host-a", migrate.Labels{"a": "b"}), client.Label(ctx, "host-b", migrate.Labels{"a": "b"}))
	if diff := cmp.Diff(append(want, "policy p0 true", "labels host-a false"), viewer()); diff != "" {
		t.Error(diff)
	}
	if got := agent(); strings.Join(got, ",") != strings.Join(migration, ",") {
		t.Errorf("an agent hears %q", got)
	}
}

// Daemons that come and go are told of, and who leads, each once.
func TestMemberEvents(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := clustertest.Start(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 3*clustertest.Patience)
	defer cancel()
	next, stop := iter.Pull2(c.Operator().Events(ctx, new(uint64(0))))
	defer stop()
	told := map[string]api.Member{}
	await := func(name, status string, leads bool) {
		t.Helper()
		for told[name].Status != status || told[name].Leads != leads {
			e, err, _ := next()
			if must(t, err); e.Kind != api.EventMember {
				continue
			}
			var now api.Member // of one that is removed
			if !e.Removed {
				now = *e.Member
			}
			if now == told[e.Name] {
				t.Errorf("%s is %+v once more", e.Name, now)
			}
			told[e.Name] = now
		}
	}
	first := c.Leader()
	await(first+"/coordinator", "alive", true)
	agent := c.AddAgent("host-c")
	await("host-c/agent", "alive", false)
	if want := (api.Member{Name: "host-c", Role: trust.RoleAgent, Status: "alive", Version: "test"}); told["host-c/agent"] != want {
		t.Errorf("it is told as %+v", told["host-c/agent"])
	}

	// Who dies with the leader is told of by the next.
	for _, name := range c.Running() {
		c.AwaitStatus(name, func(s api.Status) bool { return len(s.Hosts) == 3 })
	}
	agent.Kill()
	c.Kill(first)
	await(c.Leader()+"/coordinator", "alive", true)
	await(first+"/coordinator", "dead", false)
	await("host-c/agent", "dead", false)
	agent.Restart()
	await("host-c/agent", "alive", false)

	// Servers that start anew never hear of who is gone.
	agent.Kill()
	for _, name := range c.Running() {
		c.Kill(name)
	}
	for _, name := range c.Lost() {
		c.Boot(name)
	}
	await("host-c/agent", "", false)
}
