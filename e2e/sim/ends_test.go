package sim

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestEnds: what hangs, or is cut off, for so long at a step has the migration from host-a to host-b end so, whatever else the
// seed decides.
func TestEnds(t *testing.T) {
	type event func(w *world, lasts time.Duration)
	stop := func(name string) event {
		return func(w *world, lasts time.Duration) { w.suspend(&w.host(name).node, lasts) }
	}
	var cutPages event = func(w *world, lasts time.Duration) {
		a, b := &w.host("host-a").node, &w.host("host-b").node
		w.cut(a, b, lasts)
		w.cut(b, a, lasts)
	}
	servers := func(n int, happen func(*world, *node, time.Duration) bool) event {
		return func(w *world, lasts time.Duration) {
			for _, i := range w.Perm(len(w.servers))[:n] {
				happen(w, &w.servers[i].node, lasts)
			}
		}
	}
	const long = 8 * time.Minute
	for _, c := range []struct {
		name, step string
		happens    event
		lasts      time.Duration
		state      migrate.State
		reason     string
		within     time.Duration // from then it is decided
	}{
		{"the source hangs in preflight", "encloses", stop("host-a"), long, migrate.StateRefused, "", 310 * time.Second},
		{"the destination hangs in preflight", "reserves", stop("host-b"), long, migrate.StateRefused, "", 310 * time.Second},
		{"the source hangs in pre-copy", "sends a page", stop("host-a"), long, migrate.StateAborted, "host-a has not responded", 40 * time.Second},
		{"the destination hangs in pre-copy", "places a page", stop("host-b"), long, migrate.StateAborted, "no pages were transferred", 185 * time.Second},
		{"the source hangs in the freeze", "has heard PREPARED", stop("host-a"), long, migrate.StateAborted, "host-a has not responded", 40 * time.Second},
		{"the destination hangs in the freeze", "has built", stop("host-b"), long, migrate.StateAborted, "", 12 * time.Second},
		{"the destination hangs after the decision", "commits", stop("host-b"), long, migrate.StateDone, "", time.Second},
		{"the page stream is cut for a while", "places a page", cutPages, 50 * time.Second, migrate.StateDone, "", 60 * time.Second},
		{"the page stream is reset", "places a page", func(w *world, _ time.Duration) { w.resetWire(nil, 0) }, 0, migrate.StateDone, "", 12 * time.Second},
		{"the page stream is cut for long", "places a page", cutPages, long, migrate.StateAborted, "reconnecting timed out after 1m0s", 75 * time.Second},
		{"the page stream is cut in the freeze", "has built", cutPages, long, migrate.StateAborted, "", 12 * time.Second},
		{"a minority of servers is left in the freeze", "has heard PREPARED", servers(2, (*world).crash), long, migrate.StateDone, "", long + time.Minute},
		{"all servers lose their power in the freeze", "has heard PREPARED", servers(3, (*world).cutPower), time.Second, migrate.StateDone, "", time.Minute},
		{"all servers' disks are full", "has heard PREPARED", servers(3, (*world).fillDisk), long, migrate.StateDone, "", time.Second},
		{"all servers' disks fail", "has heard PREPARED", servers(3, (*world).failNext), time.Minute, migrate.StateDone, "", 2 * time.Minute},
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := range uint64(10) {
				var record migrate.Record
				r := simulate(t, seed, nil, func(w *world) {
					happened, tell := context.WithCancel(w.ctx)
					w.script = map[string]func(){c.step: func() { c.happens(w, c.lasts); tell() }}
					id := w.move(w.programs[0], w.host("host-a"), w.host("host-b"), migrate.Options{})
					<-happened.Done()
					sleep(w.ctx, c.within)
					if w.records[id].Decision() == migrate.DecisionNone {
						w.violate("nothing is decided after %v", c.within)
					}
					w.settle()
					record = w.records[id]
				})
				if r.Violation != "" || record.State != c.state || !strings.Contains(record.Reason, c.reason) {
					t.Errorf("seed %d: it is %s (%s) %s", seed, record.State, record.Reason, r.Violation)
				}
			}
		})
	}
}

// TestJudge: an operator who fences a host that is only cut off gets what he was warned of, and the judge sees it.
func TestJudge(t *testing.T) {
	r := simulate(t, 1, nil, func(w *world) {
		b := w.host("host-b")
		w.script = map[string]func(){"thaws": func() { w.isolate(&b.node, time.Minute) }}
		id := w.move(w.programs[0], w.host("host-a"), b, migrate.Options{})
		sleep(w.ctx, 10*time.Second)
		w.fence(id, b)
	})
	if !strings.Contains(r.Violation, "I1: process 100 runs twice") {
		t.Errorf("the judge says %q", r.Violation)
	}
}

// TestFound is what random schedules, or faults in the lab, have found once.
func TestFound(t *testing.T) {
	for name, script := range map[string]func(w *world, a, b *host) map[string]func(){
		"a new leader refuses what an earlier one has reserved for": func(w *world, a, _ *host) map[string]func() {
			return map[string]func(){"reserves": func() {
				leader, _ := w.leader()
				w.crash(&leader.node, time.Second)
				w.fillDisk(&a.node, time.Minute)
				w.after(28*time.Second, func() { // before it expires
					if r := w.records[w.ids[0]]; r.State == migrate.StateRefused && w.host("host-b").copies[100] != nil && r.Target != migrate.OutcomeOpen {
						w.violate("the shell is still there")
					}
				})
			}}
		},
		"the end of the source's copy cannot be noted, and its agent stops": func(w *world, a, _ *host) map[string]func() {
			return map[string]func(){"has disposed": func() {
				w.fillDisk(&a.node, time.Second)
				w.terminate(&a.node, 0)
			}}
		},
		"the shell is killed, and lists of addresses are on their way": func(w *world, _, b *host) map[string]func() {
			w.delays = 10
			return map[string]func(){"has heard PREPARED": func() {
				if shell := b.copies[100]; shell != nil {
					b.destroy(shell)
				}
			}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(100) {
				if r := simulate(t, seed, nil, func(w *world) {
					a, b := w.host("host-a"), w.host("host-b")
					w.script = script(w, a, b)
					w.move(w.programs[0], a, b, migrate.Options{})
				}); r.Violation != "" {
					t.Fatalf("seed %d: %s", seed, r.Violation)
				}
			}
		})
	}
}

// TestBootedDestination: a host that has lost the process does not answer for its address. It would reset the connections that the
// source still has, and takes up again after a fence.
func TestBootedDestination(t *testing.T) {
	tried := 0
	for seed := range uint64(20) {
		if r := simulate(t, seed, nil, func(w *world) {
			p, b := w.programs[0], w.host("host-b")
			w.script = map[string]func(){"is called: Decide": func() { w.cutPower(&b.node, time.Second) }}
			id := w.move(p, w.host("host-a"), b, migrate.Options{})
			sleep(w.ctx, time.Minute)
			if p.address.IsValid() && w.records[id].State == migrate.StateCommitted && b.copies[p.pid] == nil {
				if tried++; b.answers(p.address.Addr()) {
					w.violate("host-b answers for %v", p.address)
				}
			}
		}); r.Violation != "" {
			t.Fatalf("seed %d: %s", seed, r.Violation)
		}
	}
	if tried == 0 {
		t.Error("no process had an address")
	}
}
