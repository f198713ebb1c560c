package coordinator_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// withHosts is a cluster with more hosts than host-a and host-b, and processes on host-a.
func withHosts(t *testing.T, servers int, pids []int, hosts ...string) *clustertest.Cluster {
	t.Helper()
	c := clustertest.Start(t, servers)
	for i, host := range hosts { // in turn, or their TLS handshakes all time out on a slow machine
		c.AddAgent(host)
		for _, name := range c.Running() {
			c.AwaitStatus(name, func(s api.Status) bool { return len(s.Hosts) == 3+i })
		}
	}
	for _, pid := range pids {
		c.World.AddProcess("host-a", pid)
	}
	return c
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func ask(t *testing.T, client *api.Client, req api.MoveRequest) migrate.Report {
	t.Helper()
	req.From = "host-a"
	r, err := client.Move(t.Context(), req)
	must(t, err)
	return r
}

// holdSources has all migrations stand in pre-copy until they are let go.
func holdSources(t *testing.T, c *clustertest.Cluster) (letGo func()) {
	held := make(chan struct{})
	c.World.OnStep(func(_ string, step agenttest.Step) {
		if step == agenttest.Progress {
			<-held
		}
	})
	letGo = sync.OnceFunc(func() { close(held) })
	t.Cleanup(letGo)
	return letGo
}

func inState(state migrate.State) func(migrate.Report) bool {
	return func(r migrate.Report) bool { return r.State == state }
}

// later are hours that no test lives to see.
func later() migrate.Hours {
	now := time.Now().UTC()
	return migrate.Hours(now.Add(time.Hour).Format("15:04-") + now.Add(2*time.Hour).Format("15:04"))
}

func TestPlacement(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{2, 3, 4}, "host-c", "host-d", "host-e", "host-f")
	ctx, client, ssd := t.Context(), c.Operator(), migrate.Labels{"disk": "ssd"}
	c.Agent("host-b").ReserveBlockers = []migrate.Code{migrate.CodeFileMissing}
	for _, host := range []string{"host-b", "host-c", "host-d", "host-e"} {
		must(t, client.Label(ctx, host, ssd))
	}
	must(t, second(client.Drain(ctx, "host-e", api.DrainRequest{MarkOnly: true})))

	req := api.MoveRequest{PID: 2, To: migrate.AnyHost, Require: ssd, Key: "k"}
	first := c.Settle(client, ask(t, client, req).ID, migrate.StateDone)
	const want = "[{host-c true 50% memory and 75% CPU free} {host-b false file-missing: because of file-missing} " +
		"{host-d false no better: 50% memory and 75% CPU free} {host-e false it is drained} " +
		"{host-f false it lacks disk=ssd, which the request requires}]"
	if got := fmt.Sprint(first.Terms.Placement); first.To != "host-c" || got != want {
		t.Errorf("to %s, as %s", first.To, got)
	}
	if again := ask(t, client, req); again.ID != first.ID {
		t.Errorf("the same request is migration %s, and %s", first.ID, again.ID)
	}
	req.From, req.Require = "host-a", nil
	if _, err := client.Move(ctx, req); code(err) != api.CodeKeyReused {
		t.Errorf("another request by that key: %v", err)
	}
	if r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 3, To: migrate.AnyHost, Require: ssd}).ID, migrate.StateDone); r.To != "host-d" {
		t.Errorf("the second of its kind goes to %s: %v", r.To, r.Terms.Placement)
	}

	limited := c.Client(trust.RoleOperator, "ab?host=host-a&host=host-b")
	if r, err := limited.Migration(ctx, first.ID); err != nil || len(r.Terms.Placement) != 1 {
		t.Errorf("he is told of others' hosts: %+v, %v", r.Terms, err)
	}
	r := ask(t, limited, api.MoveRequest{PID: 4, To: migrate.AnyHost})
	if r.State != migrate.StateRefused || len(r.Terms.Placement) != 1 || len(r.Blockers) != 2 || r.Blockers[0].Code != migrate.CodeNoHost ||
		r.Blockers[1].Detail != "host-b: because of file-missing" {
		t.Errorf("among his own hosts: %+v", r)
	}
	if r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 4, To: "host-e"}).ID, migrate.StateRefused); r.Blockers[0].Code != migrate.CodeUnschedulable {
		t.Errorf("to a drained host: %v", r.Blockers)
	}
	for to, movable := range map[string]bool{migrate.AnyHost: true, "host-e": false, "host-f": false, "host-c": true} {
		if check, err := client.Check(ctx, api.CheckRequest{PID: 4, From: "host-a", To: to, Require: ssd}); err != nil || check.Movable != movable {
			t.Errorf("check to %s: %+v, %v", to, check, err)
		}
	}
}

// Among more hosts than are asked at a time or told of, the one without a twin is found, and the others are summed up.
func TestPlacementAmongMany(t *testing.T) {
	t.Parallel()
	var hosts []string
	for i := range 21 {
		hosts = append(hosts, fmt.Sprintf("host-c%02d", i))
	}
	c := withHosts(t, 1, []int{2}, hosts...)
	for i, host := range hosts[:20] {
		c.World.AddProcess(host, 100+i)
	}
	must(t, second(c.Operator().Drain(t.Context(), "host-b", api.DrainRequest{MarkOnly: true})))
	check, err := c.Operator().Check(t.Context(), api.CheckRequest{PID: 2, From: "host-a", To: migrate.AnyHost})
	must(t, err)
	if p := check.Placement; len(p) != 20 || p[0].Host != "host-c20" || p[19].Why != "3 more: 0 unsuitable or not responding, 2 no better, 1 down, drained or missing labels" {
		t.Error(p)
	}
}

// Nothing waits for hours that never come: neither what is asked for, nor what waits already, nor a drain.
func TestHoursThatNeverCome(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	ctx, client := t.Context(), c.Operator()
	hours := later()
	from, to, _ := strings.Cut(string(hours), "-")
	must(t, client.SetPolicy(ctx, migrate.Policy{Name: "a", Hours: hours}), client.SetPolicy(ctx, migrate.Policy{Name: "b"}))
	waiting := ask(t, client, api.MoveRequest{PID: 7, To: "host-b"})
	must(t, client.SetPolicy(ctx, migrate.Policy{Name: "b", Hours: migrate.Hours(to + "-" + from)}))
	waiting = c.Settle(client, waiting.ID, migrate.StateRefused)
	check, err := client.Check(ctx, api.CheckRequest{PID: 7, From: "host-a"})
	must(t, err, second(client.Drain(ctx, "host-a", api.DrainRequest{})))
	for _, why := range []string{migrate.Briefly(waiting.Blockers), migrate.Briefly(check.Blockers), awaitDrain(t, c, client, "it ends", ended).Trees[0].Why} {
		if !strings.HasSuffix(why, "have no hours in common") {
			t.Errorf("the reason is %q", why)
		}
	}
}

func TestPolicies(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7, 8, 9})
	ctx, client := t.Context(), c.Operator()
	must(t,
		client.Label(ctx, "host-a", migrate.Labels{"pool": "db"}),
		client.SetPolicy(ctx, migrate.Policy{Name: "db", Match: migrate.Match{Labels: migrate.Labels{"pool": "db"}}, MaxDowntime: 20 * time.Millisecond, Strict: true}),
		client.SetPolicy(ctx, migrate.Policy{Name: "slow", Match: migrate.Match{Users: []uint32{0}}, BandwidthBytes: 1000, MaxDowntime: time.Second}),
		client.SetPolicy(ctx, migrate.Policy{Name: "stay", Match: migrate.Match{Command: "work 8$"}, Never: true}),
		client.SetPolicy(ctx, migrate.Policy{Name: "later", Match: migrate.Match{Command: "work 9"}, Hours: later()}),
	)
	r := c.Settle(client, ask(t, client, api.MoveRequest{PID: 7, To: "host-b", Options: migrate.Options{MaxDowntime: time.Minute}}).ID, migrate.StateDone)
	if o := r.Options; o.MaxDowntime != 20*time.Millisecond || !o.Strict || o.BandwidthBytes != 1000 || fmt.Sprint(r.Terms.Policies) != "[db slow]" {
		t.Errorf("%+v, under %v", o, r.Terms.Policies)
	}
	if r := ask(t, client, api.MoveRequest{PID: 8, To: "host-b"}); r.State != migrate.StateRefused || migrate.Briefly(r.Blockers) != string(migrate.CodePolicy)+": policy stay forbids migrating process 8" {
		t.Errorf("%+v", r)
	}
	must(t, client.SetPolicy(ctx, migrate.Policy{Name: "stay", Match: migrate.Match{Command: "work 8$"}, Require: migrate.Labels{"pool": "db"}}))
	if r := ask(t, client, api.MoveRequest{PID: 8, To: "host-b"}); r.State != migrate.StateRefused || r.Blockers[0].Detail != "host-b lacks pool=db, which policy stay requires" {
		t.Errorf("%+v", r)
	}

	r = ask(t, client, api.MoveRequest{PID: 9, To: "host-b"})
	c.Await(client, r.ID, func(r migrate.Report) bool { return strings.Contains(r.Reason, "the hours of policy later") })
	must(t, second(client.RemovePolicy(ctx, "later")))
	c.Settle(client, r.ID, migrate.StateDone)

	// Nobody holds others' processes by waiting, or gets past a policy that is set while the migration waits.
	user := c.Client(trust.RoleOperator, "user?uid=1000")
	for pid, want := range map[int]migrate.Code{8: migrate.CodeNotAllowed, 19: migrate.CodeNoSuchProcess} {
		if r := ask(t, user, api.MoveRequest{PID: pid, To: "host-b"}); r.State != migrate.StateRefused || r.Blockers[0].Code != want {
			t.Errorf("%+v", r)
		}
	}
	c.World.AddProcess("host-a", 10)
	must(t, client.SetLimits(ctx, migrate.Limits{Cluster: 1}))
	letGo := holdSources(t, c)
	c.Await(client, ask(t, client, api.MoveRequest{PID: 10, To: "host-b"}).ID, inState(migrate.StatePrecopy))
	c.World.AddProcess("host-a", 20)
	r = ask(t, client, api.MoveRequest{PID: 20, To: "host-b"})
	must(t, client.SetPolicy(ctx, migrate.Policy{Name: "late", Match: migrate.Match{Command: "20"}}))
	letGo()
	if r = c.Settle(client, r.ID, migrate.StateRefused); !strings.HasPrefix(migrate.Briefly(r.Blockers), "policy: policy late took effect") {
		t.Errorf("%+v", r)
	}

	// A host that says nothing now may answer preflight in a moment.
	c.Agent("host-a").Kill()
	if r := ask(t, client, api.MoveRequest{PID: 8, To: "host-b"}); r.State != migrate.StateRefused || r.Blockers[0].Code != migrate.CodeHostDown {
		t.Errorf("%+v", r)
	}
}

func TestPolicyGrowsStricter(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{7})
	ctx, client := t.Context(), c.Operator()
	for _, stricter := range []migrate.Policy{{Name: "it", Strict: true}, {Name: "it", Require: migrate.Labels{"disk": "ssd"}}} {
		must(t, client.SetPolicy(ctx, migrate.Policy{Name: "it", Hours: later()}))
		r := ask(t, client, api.MoveRequest{PID: 7, To: "host-b"})
		must(t, client.SetPolicy(ctx, stricter))
		if r = c.Settle(client, r.ID, migrate.StateRefused); r.Blockers[0].Code != migrate.CodePolicy {
			t.Errorf("%+v", r)
		}
	}
}

// A migration waits for its process, and does not take the next one with that PID.
func TestPIDTakenMeanwhile(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 1, []int{2, 3})
	client := c.Operator()
	must(t, client.SetLimits(t.Context(), migrate.Limits{Cluster: 1}))
	letGo := holdSources(t, c)
	c.Await(client, ask(t, client, api.MoveRequest{PID: 2, To: "host-b"}).ID, inState(migrate.StatePrecopy))
	r := ask(t, client, api.MoveRequest{PID: 3, To: "host-b"})
	c.World.AddProcess("host-a", 3)
	letGo()
	if r = c.Settle(client, r.ID, migrate.StateRefused); !strings.HasSuffix(migrate.Briefly(r.Blockers), "its PID was reused") {
		t.Errorf("%+v", r)
	}
	c.World.MustRunOnlyOn("host-a", 3)
}

// One at a time, by priority, also under the next leader.
func TestQueue(t *testing.T) {
	t.Parallel()
	c := withHosts(t, 3, []int{2, 3, 4, 5})
	ctx, client := t.Context(), c.Operator()
	must(t, client.SetLimits(ctx, migrate.Limits{Outgoing: 1}))
	letGo := holdSources(t, c)
	ids := []string{ask(t, client, api.MoveRequest{PID: 2, To: "host-b"}).ID}
	c.Await(client, ids[0], inState(migrate.StatePrecopy))
	for i, priority := range []int{0, 0, 50} {
		ids = append(ids, ask(t, client, api.MoveRequest{PID: 3 + i, To: "host-b", Priority: priority}).ID)
	}
	c.Kill(c.Leader())
	for _, id := range ids[1:] {
		c.Await(client, id, func(r migrate.Report) bool { return r.Reason == "queued: at most 1 at a time may leave host-a" })
	}
	must(t, second(client.Cancel(ctx, ids[1])))
	c.Settle(client, ids[1], migrate.StateAborted)
	letGo()
	c.Settle(client, ids[2], migrate.StateDone)

	var order []string
	for e, err := range client.Events(ctx, new(uint64(0))) {
		must(t, err)
		if r := e.Migration; r != nil && (r.State == migrate.StatePrecopy || r.State == migrate.StateCommitted) {
			if step := fmt.Sprintf("%d %s", r.PID, r.State); !slices.Contains(order, step) {
				order = append(order, step)
			}
			if r.PID == 4 {
				break
			}
		}
	}
	if got := strings.Join(order, " "); got != "2 PRECOPY 2 COMMITTED 5 PRECOPY 5 COMMITTED 4 PRECOPY" {
		t.Error(got)
	}
}
