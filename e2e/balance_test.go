package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestBalance has a host under CPU pressure lose a process to an idle one, once.
//
// Four shells that never sleep are bound to one processor. They want four, however many the machine has and whoever else uses it: what
// they do not run, they wait. The threshold is just below three, so that two trees of them are too many for a host, and one is not.
func TestBalance(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, 4*time.Minute)
	anotherLab(ctx, t)
	run := func(document any, args ...string) {
		t.Helper()
		if code, stderr, err := bed.Run(ctx, document, args...); err != nil || code != 0 {
			t.Fatalf("%v: exit code %d, %v: %s", args, code, err, stderr)
		}
	}
	var load api.Load
	await := func(what string, holds func() bool) {
		t.Helper()
		if err := testbed.Await(ctx, what, func() (bool, error) { return holds(), nil }); err != nil {
			t.Fatalf("%v\n%+v%s", err, load, bed.Logs("host-a"))
		}
	}
	measure := func() { // anew
		last := load.At
		await("a measurement of all hosts", func() bool {
			load = api.Load{}
			run(&load, "load")
			return load.At.After(last) && len(load.Hosts) == 3
		})
	}
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		t.Fatal(err)
	}
	cpu := 0
	for !allowed.IsSet(cpu) {
		cpu++
	}
	measure()
	run(nil, "balance", "--cpu", fmt.Sprintf("%f%%", 290/float64(load.Hosts[0].CPUs)), "--memory", "100%",
		"--interval", "1s", "--hold", "2s", "--cool-down", "1ms") // which is not what keeps it from moving again
	trees := make(map[int]*testbed.Process)
	for range 2 {
		p, err := bed.Start(ctx, "host-a", "taskset", "-c", fmt.Sprint(cpu), "nice", "-n", "5", "sh", "-c", "while :; do :; done & echo ready; while :; do :; done", "$ASK")
		if err != nil {
			t.Fatal(err)
		}
		trees[p.PID] = p
	}

	await("pressure on host-a", func() bool {
		measure()
		a := load.Hosts[0]
		spins := func(tree api.TreeLoad) bool { return tree.Processes == 2 && tree.Wanted() > 1.4 && tree.Wanted() < 2.6 }
		return len(a.Trees) == 2 && spins(a.Trees[0]) && spins(a.Trees[1]) && (a.Pressure == nil || a.Pressure.CPU > 0.5) && load.Hosts[1].Wanted() < 1
	})
	var proposed api.Proposals
	await("a proposal", func() bool { run(&proposed, "balance", "--dry-run"); return len(proposed.Proposals) == 1 })
	var list api.Migrations
	if run(&list, "migrations"); len(list.Migrations) > 0 || trees[proposed.Proposals[0].PID] == nil {
		t.Fatalf("while it is off it proposes %+v, and there are %+v", proposed, list)
	}

	run(nil, "balance", "on")
	await("a migration", func() bool { run(&list, "migrations"); return len(list.Migrations) > 0 })
	r := settled(ctx, t, list.Migrations[0].ID)
	if r.State != migrate.StateDone || r.From != "host-a" || r.By != "the balancer" || !strings.HasPrefix(r.Terms.Cause, "host-a is overloaded") {
		t.Fatalf("%+v%s", r, bed.Logs("host-a", r.To))
	}
	t.Logf("to %s: %s", r.To, r.Terms.Cause)
	trees[r.PID].Arrived(r)

	for range 5 { // more than twice the hold time
		measure()
	}
	for _, p := range trees {
		host := load.Hosts[slices.IndexFunc(load.Hosts, func(h api.HostLoad) bool { return h.Name == p.Host })]
		if alone(t, p); len(host.Trees) != 1 || host.Trees[0].PID != p.PID || host.Trees[0].Processes != 2 {
			t.Errorf("process %d should be the one tree of %+v", p.PID, host)
		}
	}
	if run(&list, "migrations"); len(list.Migrations) != 1 {
		t.Errorf("it has not left it at one: %+v", list)
	}
}
