package balance

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

const gib = 1 << 30

var noon = time.Date(2000, 1, 1, 12, 0, 0, 0, time.UTC)

func tree(pid int, cpu float64, bytes uint64) api.TreeLoad {
	return api.TreeLoad{PID: pid, Command: fmt.Sprint("work ", pid), UID: pid, Demand: api.Demand{Running: cpu}, ResidentBytes: bytes, Processes: 1, Threads: 1}
}

// machine has 4 processors and 100 GiB.
func machine(name string, trees ...api.TreeLoad) api.HostLoad {
	h := api.HostLoad{Name: name, CPUs: 4, MemoryBytes: 100 * gib, FreeBytes: 100 * gib, Trees: trees}
	for _, t := range trees {
		h.Running, h.FreeBytes = h.Running+t.Running, h.FreeBytes-min(h.FreeBytes, t.ResidentBytes)
		h.Processes = append(h.Processes, api.ProcessLoad{Process: migrate.Process{PID: t.PID, PPID: 1, Command: t.Command, UID: t.UID}})
	}
	return h
}

// world has a host that is overloaded, one that is idle, and one that has room, too.
func world() World {
	return World{Settings: api.Balancing{}.WithDefaults(), Load: api.Load{Since: noon.Add(-10 * time.Second), At: noon, Hosts: []api.HostLoad{
		machine("a", tree(2, 2, gib), tree(3, 2, 2*gib), tree(4, 0.01, 0)), machine("b"), machine("c", tree(5, 0.5, gib)),
	}}}
}

// held proposes for a load that has been so for an hour.
func held(w World) api.Proposals {
	var b Balancer
	earlier := w.Load
	earlier.Since = earlier.At.Add(-time.Hour)
	b.Observe(w.Settings, earlier)
	return b.Propose(w)
}

func summary(all api.Proposals) string {
	var lines []string
	for _, p := range all.Proposals {
		lines = append(lines, strings.TrimSpace(fmt.Sprintf("%d %s>%s %s", p.PID, p.From.Host, p.To.Host, p.Waits)))
	}
	for _, n := range all.Unhelped {
		lines = append(lines, n.Host+": "+n.Why)
	}
	return strings.Join(lines, "; ")
}

func TestPropose(t *testing.T) {
	const stuck = "a: CPU load is 100%, but "
	arrived := func(pid int, ago time.Duration) Move {
		return Move{From: "z", To: "a", PID: 99, ToPID: pid, Asked: noon.Add(-ago), Ended: noon.Add(-ago), Arrived: true}
	}
	failed := func(to string, ago time.Duration) Move {
		return Move{From: "a", To: to, PID: 2, ToPID: 2, Own: true, Asked: noon.Add(-ago), Ended: noon.Add(-ago)}
	}
	slow := func(ago time.Duration) Move { return Move{Ended: noon.Add(-ago), Arrived: true, Rate: 1e6} }
	refused := func(pid int) Move {
		return Move{From: "z", To: "b", PID: pid, Own: true, Refused: true, Ended: noon.Add(-30 * time.Minute)}
	}
	moves := func(m ...Move) func(*World) { return func(w *World) { w.Moves = m } }
	hosts := func(h ...api.HostLoad) func(*World) { return func(w *World) { w.Load.Hosts = h } }
	policy := func(p migrate.Policy) func(*World) {
		p.Name = "p"
		return func(w *World) {
			w.Policies, w.Load.Hosts[2].Labels = []migrate.Policy{p}, migrate.Labels{"disk": "ssd"}
		}
	}
	for _, tt := range []struct {
		name   string
		change func(*World)
		want   string
	}{
		{"the cheaper of two, to the idlest", func(*World) {}, "2 a>b"},
		{"below the threshold", func(w *World) { w.Settings.CPUThreshold = 1.1 }, ""},
		{"what waits counts", func(w *World) { w.Settings.CPUThreshold, w.Load.Hosts[0].Waiting = 1.1, 1 }, "2 a>b"},
		{"others wait beside idle processors", func(w *World) {
			w.Load.Hosts[0] = machine("a", tree(2, 1, 0))
			w.Load.Hosts[0].Waiting = 3
		}, stuck + "no process tree can be moved: not worth the cost (1)"},
		{"too dear", func(w *World) { w.Settings.Payback = 30 * time.Second }, stuck + "no process tree can be moved: not worth the cost (3)"},
		{"too slow a link", func(w *World) { w.Limits.BandwidthBytes = 1e6 }, stuck + "no process tree can be moved: not worth the cost (3)"},
		{"a link that has shown to be slow", moves(slow(time.Hour), slow(time.Hour), slow(time.Hour)), stuck + "no process tree can be moved: not worth the cost (3)"},
		{"once", moves(slow(time.Hour)), "2 a>b"},
		{"long ago", moves(slow(25*time.Hour), slow(25*time.Hour), slow(25*time.Hour)), "2 a>b"},
		{"two others have not got there", moves(refused(7), refused(8)), "2 a>b"},
		{"three have not", moves(refused(7), refused(8), refused(9)), "2 a>c"},
		{"but one since", moves(refused(7), refused(8), refused(9), Move{To: "b", Ended: noon.Add(-time.Minute), Arrived: true}), "2 a>b"},
		{"a child of another user", func(w *World) {
			a := &w.Load.Hosts[0]
			w.Settings.Options.Users, a.Processes = []uint32{2, 3}, append(a.Processes, api.ProcessLoad{Process: migrate.Process{PID: 20, PPID: 2}})
		}, "3 a>b"},
		{"only shifts the load", hosts(machine("a", tree(2, 4, gib)), machine("b")), stuck + "no process tree can be moved: not worth the cost (1)"},
		{"between two that are overloaded", hosts(machine("a", tree(2, 1, 0), tree(3, 9, 0)), machine("b", tree(4, 4, 0))), "2 a>b; b: CPU load is 100%, but a new measurement is needed after its latest migration"},
		{"memory", hosts(machine("a", tree(2, 0, 8*gib), tree(3, 0, 90*gib)), machine("b")), "2 a>b"},
		{"no memory there", func(w *World) { w.Load.Hosts[1].FreeBytes = 10 * gib }, "2 a>c"},
		{"pressure on memory there", func(w *World) { w.Load.Hosts[1].Pressure = &api.Pressure{Memory: 0.9} }, "2 a>c"},
		{"a host takes one at a time", func(w *World) { w.Load.Hosts = append(w.Load.Hosts, machine("d", tree(6, 2, 0), tree(7, 4, 0))) }, "6 d>b; 2 a>c"},

		{"cool-down", moves(arrived(2, 9*time.Minute)), "3 a>b"},
		{"cooled down", moves(arrived(2, 11*time.Minute)), "2 a>b"},
		{"has failed", moves(failed("b", 9*time.Minute)), "3 a>b"},
		{"then elsewhere", moves(failed("b", 11*time.Minute)), "2 a>c"},
		{"then there again", moves(failed("b", 21*time.Minute)), "2 a>b"},
		{"has failed twice", moves(failed("b", time.Hour), failed("z", 19*time.Minute)), "3 a>b"},
		{"measured during a move", moves(arrived(4, 5*time.Second)), stuck + "a new measurement is needed after its latest migration"},
		{"something is on its way there", moves(Move{From: "z", To: "b"}), "2 a>c"},
		{"somebody's in the queue", moves(Move{From: "a", To: "b", PID: 2, Queued: true}), "3 a>b"},
		{"budget", func(w *World) { w.Settings.Budget, w.Moves = 1, []Move{failed("z", 59*time.Minute)} }, "2 a>b the budget of 1 migrations per hour is exhausted"},
		{"budget of the next hour", func(w *World) {
			w.Settings.Budget, w.Moves = 1, []Move{failed("z", 61*time.Minute), arrived(4, time.Minute)}
		}, "2 a>b"},
		{"limit", func(w *World) { w.Limits.Cluster, w.Moves = 1, []Move{{From: "y", To: "z"}} }, "2 a>b the cluster limit of 1 concurrent migrations is reached"},

		{"drained there", func(w *World) { w.Load.Hosts[1].Unschedulable = true }, "2 a>c"},
		{"drained here", func(w *World) { w.Load.Hosts[0].Unschedulable = true }, ""},
		{"among", func(w *World) {
			pool := migrate.Labels{"pool": "x"}
			w.Settings.Among, w.Load.Hosts[0].Labels, w.Load.Hosts[2].Labels = pool, pool, pool
		}, "2 a>c"},
		{"users", func(w *World) { w.Settings.Options.Users = []uint32{3} }, "3 a>b"},
		{"never", policy(migrate.Policy{Match: migrate.Match{Command: "2"}, Never: true}), "3 a>b"},
		{"hours", policy(migrate.Policy{Hours: "22:00-06:00"}), stuck + "no process tree can be moved: not worth the cost (1), outside the hours of policy p (2)"},
		{"require", policy(migrate.Policy{Require: migrate.Labels{"disk": "ssd"}}), "2 a>c"},
		{"nowhere", policy(migrate.Policy{Require: migrate.Labels{"disk": "tape"}}), stuck + "no process tree can be moved: no suitable destination (2), not worth the cost (1)"},
	} {
		w := world()
		if tt.change(&w); summary(held(w)) != tt.want {
			t.Errorf("%s: %q, not %q", tt.name, summary(held(w)), tt.want)
		}
	}
}

func TestWhoIsToBlame(t *testing.T) {
	for want, records := range map[bool][]migrate.Record{
		true: {{State: migrate.StateRefused, Blockers: []migrate.Finding{{Code: migrate.CodeCPU}}}, {State: migrate.StateAborted, Reason: "lost at b"}},
		false: {
			{State: migrate.StateRefused, Blockers: []migrate.Finding{{Code: migrate.CodeSupervised}}},
			{State: migrate.StateAborted, Reason: "cancelled by anna"},
			{State: migrate.StateDone},
		},
	} {
		for i, m := range movesOf(records) {
			if m.Refused != want {
				t.Errorf("the destination's fault: %t of %+v", m.Refused, records[i])
			}
		}
	}
}

func TestHold(t *testing.T) {
	var b Balancer
	w := world()
	busy, lull, gone := w.Load.Hosts, []api.HostLoad{machine("a"), machine("b")}, w.Load.Hosts[1:]
	for i, step := range []struct {
		hosts []api.HostLoad
		times int
		want  string
	}{
		{busy, 5, "2 a>b a has been overloaded for 50s; the hold time is 1m0s"},
		{lull, 1, ""},
		{busy, 5, "2 a>b a has been overloaded for 50s; the hold time is 1m0s"},
		{gone, 1, ""},
		{busy, 5, "2 a>b a has been overloaded for 50s; the hold time is 1m0s"},
		{busy, 1, "2 a>b"},
		// Nor is a host idle for being so at the moment.
		{[]api.HostLoad{busy[0], machine("b", tree(6, 3, 0)), busy[2]}, 10, "2 a>c"},
		{busy, 1, "2 a>c"},
	} {
		for range step.times {
			w.Load = api.Load{Since: w.Load.At, At: w.Load.At.Add(10 * time.Second), Hosts: step.hosts}
			b.Observe(w.Settings, w.Load)
		}
		if got := summary(b.Propose(w)); got != step.want {
			t.Errorf("step %d: %q, not %q", i, got, step.want)
		}
	}
}

// Without hold time, cool-down and budget, whatever the loads are: as long as they stay, no placement comes twice.
func TestComesToRest(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		on := make([][]api.TreeLoad, rapid.IntRange(2, 6).Draw(t, "hosts"))
		for pid := range rapid.IntRange(1, 30).Draw(t, "trees") {
			at := rapid.IntRange(0, len(on)-1).Draw(t, "host")
			on[at] = append(on[at], tree(pid+2, float64(rapid.IntRange(0, 30).Draw(t, "cpu"))/10, rapid.Uint64Range(0, 3).Draw(t, "memory")*gib))
		}
		for seen := make(map[string]bool); !seen[fmt.Sprint(on)]; {
			seen[fmt.Sprint(on)] = true
			w := world()
			w.Load.Hosts = nil
			for i, trees := range on {
				w.Load.Hosts = append(w.Load.Hosts, machine(fmt.Sprint(i), trees...))
			}
			all := held(w)
			if again := held(w); !reflect.DeepEqual(all, again) {
				t.Fatalf("%+v, and then %+v", all, again)
			}
			if len(all.Proposals) == 0 {
				return
			}
			for _, p := range all.Proposals {
				from, to := &on[p.From.Host[0]-'0'], &on[p.To.Host[0]-'0']
				at := slices.IndexFunc(*from, func(t api.TreeLoad) bool { return t.PID == p.PID })
				*to = append(*to, (*from)[at])
				*from = slices.Delete(*from, at, at+1)
				slices.SortFunc(*to, func(a, b api.TreeLoad) int { return a.PID - b.PID })
			}
		}
		t.Fatal("it goes in a circle")
	})
}
