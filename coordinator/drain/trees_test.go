package drain

import (
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// The leader was lost between asking for a migration and writing the drain.
func TestAdopt(t *testing.T) {
	d := &migrate.Drain{ID: "d", MaxParallel: 1}
	r := migrate.Record{ID: "m", Key: nextKey(d), PID: 7, To: "b", State: migrate.StatePrecopy}
	record := func(id string) (migrate.Record, bool) { return r, id == r.ID }
	for range 2 {
		adopt(d, func(key string) (migrate.Record, bool) { return r, key == r.Key })
		follow(d, record)
		compare(d, migrate.Workloads([]migrate.Process{{PID: 7, Migration: "m"}, {PID: 8}, {PID: 9, PPID: 8}}))
	}
	if len(d.Trees) != 2 || d.Trees[0].State != migrate.TreeMoving || d.Trees[0].Attempts != 1 || next(d, record, nil, time.Now()) != nil {
		t.Errorf("%+v", d.Trees)
	}
}

func TestWhatIsTriedAgain(t *testing.T) {
	blocked := func(to string, code migrate.Code) migrate.Record {
		return migrate.Record{State: migrate.StateRefused, To: to, Blockers: []migrate.Finding{{Code: code}}}
	}
	for _, tt := range []struct {
		name     string
		r        migrate.Record
		attempts int
		want     migrate.TreeState
	}{
		{"aborted", migrate.Record{State: migrate.StateAborted, Reason: "the link broke"}, 2, migrate.TreeWaiting},
		{"three times", migrate.Record{State: migrate.StateAborted, Reason: "the link broke"}, 3, migrate.TreeStays},
		{"cancelled", migrate.Record{State: migrate.StateAborted, Reason: "cancelled by anna"}, 1, migrate.TreeStays},
		{"by the chosen host", blocked("b", migrate.CodePIDTaken), 1, migrate.TreeWaiting},
		{"by all", blocked(migrate.AnyHost, migrate.CodePIDTaken), 1, migrate.TreeStays},
		{"by one that was silent", blocked(migrate.AnyHost, migrate.CodeHostDown), 1, migrate.TreeWaiting},
	} {
		if got := decided(migrate.DrainedTree{Attempts: tt.attempts}, tt.r); got.State != tt.want || got.Why == "" {
			t.Errorf("%s: %+v", tt.name, got)
		}
	}
}

// A host lists ever new processes, with what JSON makes most of.
func TestHostileHost(t *testing.T) {
	d := &migrate.Drain{}
	for round := range 3 {
		var all []migrate.Process
		for i := range 300 {
			all = append(all, migrate.Process{PID: 1000*round + i + 2, Command: strings.Repeat("<", 2000)})
		}
		compare(d, migrate.Workloads(all))
		if want := []int{300, 200, 0}[round]; len(d.Trees) != want || d.Overflows != (round > 0) || want > 0 && len(d.Trees[0].Command) > 270 {
			t.Errorf("round %d: %d trees, overflows: %t", round, len(d.Trees), d.Overflows)
		}
	}
}

func TestHintMatchesAllOfALongCommandLine(t *testing.T) {
	long := "java " + strings.Repeat("-Dx=y ", 20)
	for _, command := range []string{long + "Batch", migrate.Clip(long+long+long, 256)} {
		var d migrate.Drain
		compare(&d, [][]migrate.Process{{{PID: 7, Command: command}}})
		hint := migrate.PolicyCommand("restart", migrate.Process{PID: 7, Command: d.Trees[0].Command}, "--restartable")
		policy := []migrate.Policy{{Match: migrate.Match{Command: strings.Split(hint, "'")[1]}, Restartable: true}}
		for other, want := range map[string]bool{command: true, long + "Database": false, long + "Batch2": false} {
			if got := migrate.Restartable(migrate.Process{Command: other}, nil, policy); got != want {
				t.Errorf("%s matches %q: %t, want %t", hint, other, got, want)
			}
		}
	}
}

func TestLongWorkloadShortensTheCommand(t *testing.T) {
	var d migrate.Drain
	long := strings.Repeat("<", 2000)
	compare(&d, [][]migrate.Process{{{PID: 7, Command: long, Workload: long}}})
	if n := len(d.Trees[0].Command) + len(d.Trees[0].Workload); n > 360 {
		t.Errorf("the drain stores %d bytes of a tree's texts", n)
	}
}
