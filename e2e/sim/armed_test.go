package sim

import (
	"context"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestArmed checks the outcome of an armed migration from host-a to host-b, and where the process runs while a fault lasts.
func TestArmed(t *testing.T) {
	const long = time.Minute
	stop := func(name string) func(*world) {
		return func(w *world) { w.suspend(&w.host(name).node, long) }
	}
	cancel := func(w *world) { w.cancel(nil, 0) }
	noServers := func(w *world) {
		for _, s := range w.servers {
			w.crash(&s.node, long)
		}
	}
	isolate := func(w *world) {
		for _, s := range w.servers {
			for _, h := range w.hosts {
				w.cut(&s.node, &h.node, long)
				w.cut(&h.node, &s.node, long)
			}
		}
	}
	for _, c := range []struct {
		name, step string
		faults     []func(*world)
		runsOn     string        // after half of the fault's time; empty if it is frozen
		meanwhile  migrate.State // in the log at that time
		state      migrate.State
	}{
		{"the freeze needs no coordinator", "freezes", []func(*world){noServers}, "host-b", migrate.StatePrecopy, migrate.StateDone},
		{"a cancellation that reaches no agent is too late", "freezes", []func(*world){isolate, cancel}, "host-b", migrate.StatePrecopy, migrate.StateDone},
		{"the destination confirms a cancellation", "has heard PREPARED", []func(*world){stop("host-a"), cancel}, "", migrate.StateAborted, migrate.StateAborted},
		{"the source confirms a cancellation", "has built", []func(*world){stop("host-b"), cancel}, "host-a", migrate.StateAborted, migrate.StateAborted},
		{"the destination reports the commit", "commits", []func(*world){stop("host-a")}, "host-b", migrate.StateCommitted, migrate.StateDone},
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := range uint64(20) {
				var record migrate.Record
				r := simulate(t, seed, nil, func(w *world) {
					happened, tell := context.WithCancel(w.ctx)
					w.arms, w.script = true, map[string]func(){c.step: func() {
						for _, fault := range c.faults {
							fault(w)
						}
						tell()
					}}
					p := w.programs[0]
					id := w.move(p, w.host("host-a"), w.host("host-b"), migrate.Options{})
					<-happened.Done()
					sleep(w.ctx, long/2)
					runsOn := ""
					if h := w.where(p); h != nil {
						if runsOn = h.name; p.address.IsValid() && !h.answers(p.address.Addr()) {
							w.violate("%s does not answer for %v", h.name, p.address)
						}
					}
					if runsOn != c.runsOn || w.records[id].State != c.meanwhile {
						w.violate("it runs on %q and is %s", runsOn, w.records[id].State)
					}
					w.settle()
					record = w.records[id]
				})
				if r.Violation != "" || record.State != c.state || !record.Armed {
					t.Errorf("seed %d: it is %s (%s), armed %t: %s", seed, record.State, record.Reason, record.Armed, r.Violation)
				}
			}
		})
	}
}

// In these schedules a process is moved on before the log knows of its armed arrival. It must not leave without its address.
func TestMovedOnBeforeCommit(t *testing.T) {
	for _, seed := range []uint64{2599, 3538, 3738, 5336, 12158, 12398, 18396, 18594, 24168, 25799, 28501, 28536} {
		if r := simulate(t, seed, nil, anything); r.Violation != "" {
			t.Errorf("seed %d: %s", seed, r.Violation)
		}
	}
}
