package coordinator_test

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

func TestInventory(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	ctx, client := t.Context(), c.Operator()
	for pid := 2; pid <= 6; pid++ {
		c.World.AddProcess("host-a", pid)
	}
	must(t, client.SetPolicy(ctx, migrate.Policy{Name: "stay", Match: migrate.Match{Command: "4$"}, Never: true}))

	checked, err := client.CheckHost(ctx, "host-a", api.HostCheckRequest{To: "host-b", Limit: 2})
	must(t, err)
	var got []string
	for _, p := range checked {
		got = append(got, fmt.Sprint(p.Command, " ", p.Movable, " ", len(p.Blockers), " ", p.Policies))
	}
	if diff := cmp.Diff([]string{"work 2 true 0 []", "work 3 true 0 []", "work 4 false 1 [stay]", "work 5 true 0 []", "work 6 true 0 []"}, got); diff != "" {
		t.Error(diff)
	}
	if others, err := c.Client(trust.RoleOperator, "user?uid=1000").CheckHost(ctx, "host-a", api.HostCheckRequest{}); err != nil || len(others) > 0 {
		t.Errorf("who is limited to a user is told of root's: %+v, %v", others, err)
	}

	h, err := client.Host(ctx, "host-b")
	must(t, err)
	want := &migrate.Capabilities{CPUVendor: "Pretended", CPUFeatures: []string{"avx2", "sse2"}, DirtyTracker: "soft-dirty", Lacks: []string{"no BTF"}}
	if diff := cmp.Diff(want, h.Capabilities); diff != "" || h.Name != "host-b" {
		t.Error(h, diff)
	}
	c.Agent("host-b").Kill()
	if h, err := client.Host(ctx, "host-b"); err != nil || h.Name != "host-b" || h.Capabilities != nil {
		t.Errorf("one that does not answer: %+v, %v", h, err)
	}
}
