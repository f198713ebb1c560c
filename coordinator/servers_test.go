package coordinator_test

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// mustMove moves a new process.
func mustMove(t *testing.T, c *clustertest.Cluster, pid int) string {
	t.Helper()
	c.World.AddProcess("host-a", pid)
	created, err := c.Operator().Move(t.Context(), api.MoveRequest{PID: pid, From: "host-a", To: "host-b"})
	if err != nil {
		t.Fatal(err)
	}
	c.Settle(c.Operator(), created.ID, migrate.StateDone)
	return created.ID
}

// TestReplaceServer: one that has lost its disk is removed, comes back empty with the same name, and can make a majority.
func TestReplaceServer(t *testing.T) {
	c := clustertest.Start(t, 3)
	id := mustMove(t, c, 7)
	lost, leader := c.Follower(), c.Leader()
	c.Stop(lost)
	c.AwaitStatus(leader, func(s api.Status) bool {
		return slices.ContainsFunc(s.Servers, func(s api.Server) bool { return s.Name == lost && s.Status != "alive" })
	})
	for name, want := range map[string]string{c.Follower(): api.CodeNoMajority, "four": api.CodeNotFound} {
		if _, err := c.Operator().RemoveServer(t.Context(), name); code(err) != want {
			t.Fatalf("removing %s: %v", name, err)
		}
	}
	if _, err := c.Operator().RemoveServer(t.Context(), lost); err != nil {
		t.Fatal(err)
	}
	c.AwaitStatus(leader, func(s api.Status) bool { return len(voters(s)) == 2 })
	if err := os.RemoveAll(c.Config(lost).DataDir); err != nil {
		t.Fatal(err)
	}
	c.Boot(lost)
	c.AwaitStatus(lost, func(s api.Status) bool { return len(voters(s)) == 3 && s.Applied == s.Last })
	c.Kill(c.Leader())
	mustMove(t, c, 8)
	if _, err := c.Operator().Migration(t.Context(), id); err != nil {
		t.Error(err)
	}
	var sizes []int
	for e, err := range c.Operator().Events(t.Context(), new(uint64(0))) {
		if must(t, err); e.Kind == api.EventServers {
			sizes = append(sizes, len(e.Servers))
		} else if e.Migration != nil && e.Migration.PID == 8 {
			break
		}
	}
	if !slices.Equal(slices.Compact(sizes), []int{3, 2, 3}) {
		t.Errorf("events tell of %v servers", sizes)
	}
}

// TestSnapshot: a new cluster knows what another one did, also after all of it has started again, but not what was undecided.
func TestSnapshot(t *testing.T) {
	old := clustertest.Start(t, 1)
	done := mustMove(t, old, 7)
	old.World.AddProcess("host-a", 8)
	var snapshot []byte
	once(old.World, "host-a", agenttest.Freeze, func() {
		var err error
		if snapshot, err = old.Operator().Snapshot(t.Context()); err != nil {
			t.Error(err)
		}
		if _, err := old.Operator().RestoreSnapshot(t.Context(), snapshot); code(err) != api.CodeUnsettled {
			t.Errorf("restoring in the middle of a migration: %v", err)
		}
	})
	mustMove(t, old, 8)

	c := clustertest.Start(t, 3)
	mustMove(t, c, 9)
	if _, err := c.Operator().RestoreSnapshot(t.Context(), snapshot[:len(snapshot)-1]); code(err) != api.CodeInvalid {
		t.Errorf("restoring a part: %v", err)
	}
	if r, err := c.Operator().RestoreSnapshot(t.Context(), snapshot); err != nil || r.Migrations != 1 {
		t.Fatalf("%+v, %v", r, err)
	}
	after := mustMove(t, c, 10)
	names := c.Running()
	for _, name := range names {
		c.Kill(name)
	}
	for _, name := range names {
		c.Boot(name)
	}
	for range 2 { // of two leaders
		list, err := c.Client(trust.RoleViewer, "eve").Migrations(t.Context(), api.Filter{})
		if err != nil || len(list) != 2 || list[0].ID != done || list[0].By != "anna" || list[1].ID != after {
			t.Fatalf("it knows %+v, %v", list, err)
		}
		c.Kill(c.Leader())
	}
}

// TestFenceEither: whichever host is lost for good after the decision, the migration ends when an operator says so.
func TestFenceEither(t *testing.T) {
	for _, tt := range []struct {
		host   string
		step   agenttest.Step
		cancel bool
		want   migrate.State
	}{
		{"host-a", agenttest.Dispose, false, migrate.StateDone},
		{"host-b", agenttest.Run, false, migrate.StateReverted},
		{"host-a", agenttest.Freeze, true, migrate.StateAborted},
		{"host-b", agenttest.Prepare, true, migrate.StateAborted},
	} {
		t.Run(tt.host+" "+string(tt.step), func(t *testing.T) {
			c := clustertest.Start(t, 1)
			c.World.AddProcess("host-a", 7)
			client, reached, tried, lost := c.Operator(), make(chan struct{}), make(chan struct{}), make(chan struct{})
			once(c.World, tt.host, tt.step, func() {
				close(reached)
				<-tried
				c.Agent(tt.host).Kill()
				close(lost)
			})
			created, err := client.Move(t.Context(), api.MoveRequest{PID: 7, From: "host-a", To: "host-b"})
			if err != nil {
				t.Fatal(err)
			}
			c.Reach("the step", reached)
			if tt.cancel {
				if _, err := client.Fence(t.Context(), created.ID, tt.host); code(err) != api.CodeTooLate {
					t.Errorf("fencing before the decision: %v", err)
				}
			}
			close(tried)
			c.Reach("the loss", lost)
			if tt.cancel {
				if _, err := client.Cancel(t.Context(), created.ID); err != nil && code(err) != api.CodeTooLate { // the loss may have ended it
					t.Fatal(err)
				}
			}
			c.Await(client, created.ID, func(r migrate.Report) bool { return slices.Equal(r.Awaits, []string{tt.host}) })
			if _, err := client.Fence(t.Context(), created.ID, "host-c"); code(err) != api.CodeInvalid {
				t.Errorf("fencing a stranger: %v", err)
			}
			if _, err := client.Fence(t.Context(), created.ID, tt.host); err != nil {
				t.Fatal(err)
			}
			if r := c.Settle(client, created.ID, tt.want); !strings.Contains(r.Reason, tt.host+" was fenced by anna") {
				t.Errorf("the reason is %q", r.Reason)
			}
			c.Eventually("the other host may forget it", func() bool { return c.World.Remembered() == 1 })
		})
	}
}

// What the routes have written is what a snapshot may have.
func TestSnapshotOfAllSettings(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	ctx, client := t.Context(), c.Operator()
	must(t,
		client.Label(ctx, "host-a", migrate.Labels{"a": "b"}), client.SetPolicy(ctx, migrate.Policy{Name: "p", Parallel: 1}), client.SetLimits(ctx, migrate.Limits{Cluster: 1}),
		second(client.SetHook(ctx, migrate.Hook{Name: "h", Points: []migrate.Point{migrate.PreMove}, URL: "http://127.0.0.1:1/", Secret: secret})),
		second(client.SetBalancing(ctx, api.Balancing{Budget: 1, Among: migrate.Labels{"a": "b"}, Options: migrate.Options{Users: []uint32{1}}})),
	)
	c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b"}).ID, migrate.StateRefused)
	must(t, second(client.Drain(ctx, "host-b", api.DrainRequest{Within: time.Hour, To: []string{"host-a"}, Priority: 1})))
	snapshot, err := client.Snapshot(ctx)
	must(t, err, second(client.RestoreSnapshot(ctx, snapshot)))

	for _, s := range []struct{ kind, name, value, wrong string }{
		{"limits", "", `{"cluster":-1}`, "cluster"},
		{"balancing", "", `{"budget":5001}`, "budget"},
		{"drain", "host-a", `{"host":"host-a","state":"marked","found":501}`, "found"},
	} {
		if _, err := client.RestoreSnapshot(ctx, snapshotOf(t, s.kind, s.value, s.name)); code(err) != api.CodeInvalid || !strings.Contains(err.Error(), s.wrong) {
			t.Errorf("%s %s: %v", s.kind, s.value, err)
		}
	}
}
