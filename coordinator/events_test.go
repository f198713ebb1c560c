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
