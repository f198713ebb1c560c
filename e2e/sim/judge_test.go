package sim

import (
	"fmt"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// What always holds (ARCHITECTURE.md):
//
//	I1  no two copies run
//	I2  one has all of the state; in the end it runs
//	I3  it has counted what clients were told, and one host at most answers for its address
//	I4  what was not committed leaves the source as it was, and in the end nothing is left anywhere

// verdicts is what the judge knows.
type verdicts struct {
	ids     []string
	records map[string]migrate.Record // as far as any server has come
	created map[string]time.Time
	keys    int
}

func newVerdicts() verdicts {
	return verdicts{records: map[string]migrate.Record{}, created: map[string]time.Time{}}
}

func (w *world) violate(format string, args ...any) {
	if w.result.Violation == "" && !w.over {
		w.result.Violation = fmt.Sprintf("at %v: ", time.Since(w.began)) + fmt.Sprintf(format, args...)
		w.tell("judge", "VIOLATION "+w.result.Violation)
	}
}

// judgeStep has each copy that runs serve a client.
func (w *world) judgeStep() {
	for _, p := range w.programs {
		w.judgeRoute(p)
		var runs *instance
		whole, answering := 0, 0
		for _, h := range w.hosts {
			if h.answers(p.address.Addr()) {
				answering++
			}
			c := h.copies[p.pid]
			if c == nil {
				continue
			}
			if c.state != empty && c.counted == p.told {
				whole++
			}
			if c.state == prepared && p.onlyShell && w.records[c.group].Decision() == migrate.DecisionCommit {
				p.harmed = false // this one is to run, whatever has become of the source
			}
			if c.state == running && runs != nil {
				w.violate("I1: process %d runs twice", p.pid)
			} else if c.state == running {
				runs = c
			}
		}
		switch {
		case runs != nil && runs.counted != p.told && !p.rewound:
			w.violate("I3: process %d has counted %d of %d requests", p.pid, runs.counted, p.told)
		case whole == 0 && !p.harmed:
			w.violate("I2: no host has all of process %d", p.pid)
		case answering > 1:
			w.violate("I3: %d hosts answer for %v", answering, p.address)
		case runs != nil:
			runs.counted++
			p.told, p.rewound, p.harmed, p.onlyShell = runs.counted, false, false, false
		}
	}
}

// progress orders the versions of a record.
func progress(r migrate.Record) (n int) {
	for _, done := range []bool{
		r.ID != "", r.State != migrate.StatePending && r.ID != "", r.Decision() != migrate.DecisionNone, r.State.Final(),
		r.Armed, r.Revoked != nil || r.Decision() != migrate.DecisionNone,
		r.Source != migrate.OutcomeOpen, r.Target != migrate.OutcomeOpen, r.Forgotten,
	} {
		if done {
			n++
		}
	}
	return n
}

// judgeRecord is told what any server applies.
func (w *world) judgeRecord(r migrate.Record) {
	known := w.records[r.ID]
	if known.ID == "" {
		w.ids, w.created[r.ID] = append(w.ids, r.ID), time.Now()
		for _, other := range w.records {
			if other.Key == r.Key {
				w.violate("one request has made %s and %s", r.ID, other.ID)
			}
		}
	}
	committed := func(r migrate.Record) bool {
		return r.Decision() == migrate.DecisionCommit || r.State == migrate.StateReverted
	}
	if r.Decision() != migrate.DecisionNone && known.Decision() != migrate.DecisionNone && committed(r) != committed(known) ||
		r.State.Final() && known.State.Final() && r.State != known.State {
		w.violate("%s is %s for one server and %s for another", r.ID, r.State, known.State)
	}
	if progress(r) <= progress(known) {
		return
	}
	w.records[r.ID] = r
	if known.Revoked != nil && r.Revoked == nil {
		w.result.Faults["revoked, then "+string(r.Decision())]++
	}
	w.judgePostCopy(r)
	w.tell("log", fmt.Sprintf("%s is %s, source %q, target %q: %s", r.ID, r.State, r.Source, r.Target, r.Reason))
	c := w.host(r.From).copies[r.PID]
	if r.Source != known.Source && r.Source != migrate.OutcomeUnknown && c != nil && c.group == r.ID && c.state == frozen {
		w.violate("I4: the source of %s is said to be %s, and is frozen", r.ID, r.Source)
	}
}

// unrest is what is not yet as it has to be in the end; empty: nothing.
func (w *world) unrest() string {
	for _, id := range w.ids {
		if r := w.records[id]; !r.Settled() {
			return fmt.Sprintf("I2: %s is %s, source %q, target %q", id, r.State, r.Source, r.Target)
		}
	}
	for _, h := range w.hosts {
		for name := range h.journal {
			if name != "addresses.json" {
				return fmt.Sprintf("I4: %s has %s in its journal", h.name, name)
			}
		}
		if len(h.pagers) > 0 {
			return fmt.Sprintf("I4: %s has state of post-copy", h.name)
		}
		if len(h.silent) > 0 {
			return fmt.Sprintf("I4: %s is silent about %v", h.name, h.silent)
		}
	}
	for _, p := range w.programs {
		home := w.where(p)
		if home == nil && !p.harmed {
			return fmt.Sprintf("I2: process %d runs nowhere", p.pid)
		}
		for _, h := range w.hosts {
			if c := h.copies[p.pid]; c != nil && (h != home || c.group != "") {
				return fmt.Sprintf("I4: %s has left a copy of process %d on %s", c.group, p.pid, h.name)
			}
			if p.address.IsValid() && home != nil && h.addresses[p.address.Addr()] != (h == home) {
				return fmt.Sprintf("I2: process %d runs on %s, and its address is not there alone", p.pid, home.name)
			}
		}
	}
	if len(w.wires) > 0 {
		return "I4: a page connection is open on " + w.wires[0].owner.name
	}
	return w.routeUnrest()
}

// settle waits until all faults are over, and then for the dust.
func (w *world) settle() {
	const takes = 10 * time.Minute // more than all time-outs in a row
	calm := time.Now()
	for pause := 10 * time.Millisecond; w.result.Violation == ""; pause = min(2*pause, 2*time.Second) {
		sleep(w.ctx, pause)
		w.fenceLost()
		w.removeStranded()
		unrest := w.unrest()
		if w.pending == 0 && (unrest == "" || time.Since(calm) > 5*time.Second) {
			w.budget, w.loses, w.delays, w.doubles = 0, 0, 0, 0
		}
		if w.pending > 0 {
			calm = time.Now()
		} else if unrest == "" && w.calls == 0 {
			break
		}
		if time.Since(calm) > takes || time.Since(w.began) > 6*takes {
			w.violate("%s, with %d things to come and %d calls", unrest, w.pending, w.calls)
		}
	}
	w.judgeStep()
}
