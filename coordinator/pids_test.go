package coordinator_test

import (
	"context"
	"net/http"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

func TestPIDReusedDuringHook(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	client := c.Operator()
	listen(t, client, migrate.Hook{Points: []migrate.Point{migrate.PreMove}}, func(context.Context, migrate.HookCall) int {
		c.World.AddProcess("host-a", 7)
		return http.StatusOK
	})
	if r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateRefused); r.Blockers[0].Code != migrate.CodeNoSuchProcess {
		t.Errorf("%+v", r)
	}
	c.World.MustRunOnlyOn("host-a", 7)
}

func TestUnusedPIDIsNotQueued(t *testing.T) {
	t.Parallel()
	client := withHosts(t, 1, nil).Operator()
	must(t, client.SetLimits(t.Context(), migrate.Limits{Cluster: 1}))
	if r := ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}); r.State != migrate.StateRefused || r.Blockers[0].Code != migrate.CodeNoSuchProcess {
		t.Errorf("%+v", r)
	}
}

func TestPolicySetsPIDMode(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{2, 3})
	client := c.Operator()
	must(t, client.SetPolicy(t.Context(), migrate.Policy{Name: "all", PIDs: migrate.PIDsAuto}))
	for pid, tt := range map[int]struct{ asked, want migrate.PIDs }{2: {"", migrate.PIDsAuto}, 3: {migrate.PIDsHost, migrate.PIDsHost}} {
		r := ask(t, client, api.MoveRequest{PID: pid, To: "host-b", Options: migrate.Options{PIDs: tt.asked}})
		if r = c.Settle(client, r.ID, migrate.StateDone); r.Options.PIDs != tt.want {
			t.Errorf("asked for %q, got %q", tt.asked, r.Options.PIDs)
		}
	}
}
