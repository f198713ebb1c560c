package sim

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pagurus-project/pagurus/e2e/sim/seeded"
	"github.com/pagurus-project/pagurus/internal/testenv"
)

var (
	first     = flag.Uint64("seed", 1, "the schedule of TestSeed, and the first one of TestSchedules")
	schedules = flag.Uint64("schedules", 5000, "how many TestSchedules runs")
	isWorker  = flag.Bool("worker", false, "has TestSchedules run them for another")
)

// spinning is far longer than the longest schedule takes on a busy machine.
const spinning = 2 * time.Minute

// batch is how many schedules one process runs. Each leaves some hundred bytes behind, and near GOMEMLIMIT all time goes to the collector.
const batch = 500

func TestMain(m *testing.M) { os.Exit(seeded.Main(m)) }

// simulate runs what a seed makes of a world and of what happens in it.
func simulate(t *testing.T, seed uint64, story io.Writer, happen func(*world)) (r result) {
	seeded.Test(t, seed, func(*testing.T) {
		w := newWorld(seed, story)
		w.setUp()
		happen(w)
		w.settle()
		r = w.close()
	})
	return r
}

func anything(w *world) {
	w.budget, w.rarity = pick(w, 1, 1, 2, 2, 3, 4, 8), pick(w, 10, 30, 60, 100)
	w.loses, w.doubles, w.delays = pick(w, 0, 0, 100, 20), pick(w, 0, 0, 30, 8), pick(w, 0, 0, 200, 40)
	w.operate()
}

// TestSeed tells the story of one schedule.
func TestSeed(t *testing.T) {
	if r := simulate(t, *first, t.Output(), anything); r.Violation != "" {
		t.Error(r.Violation)
	}
}

// TestSchedules runs many, in a process for each processor, and some of them once more in this one: they have to be the same.
func TestSchedules(t *testing.T) {
	if *isWorker {
		out := json.NewEncoder(os.NewFile(3, "results"))
		for seed := *first; seed < *first+*schedules; seed++ {
			spins := time.AfterFunc(spinning, func() {
				debug.SetTraceback("all")
				panic("the schedule does not end")
			})
			if err := out.Encode(simulate(t, seed, nil, anything)); err != nil {
				t.Fatal(err)
			}
			spins.Stop()
		}
		return
	}
	*schedules = testenv.Size(min(*schedules, batch), *schedules)
	began, results := time.Now(), make(chan result)
	go func() {
		var workers errgroup.Group
		workers.SetLimit(runtime.NumCPU())
		for done := uint64(0); done < *schedules; done += batch {
			workers.Go(func() error { return work(t.Context(), *first+done, min(batch, *schedules-done), results) })
		}
		if err := workers.Wait(); err != nil {
			t.Error(err)
		}
		close(results)
	}()
	var all tally
	var again []result
	for r := range results {
		if all.add(r); r.Violation != "" && all.failed <= 20 {
			t.Errorf("go test ./e2e/sim -v -run TestSeed -seed %d: %s", r.Seed, r.Violation)
		}
		if all.schedules%50_000 == 0 {
			t.Logf("%d after %v", all.schedules, time.Since(began).Round(time.Second))
		}
		if r.Seed%max(50, *schedules/1000) == 0 {
			again = append(again, r)
		}
	}
	for _, r := range again {
		if now := simulate(t, r.Seed, io.Discard, anything); now.Digest != r.Digest {
			t.Errorf("seed %d takes %d steps and %v in one process, and %d and %v in another", r.Seed, r.Steps, r.Took, now.Steps, now.Took)
		}
	}
	all.print(t.Output(), time.Since(began), len(again))
	names := []string{"message lost", "message late", "message twice", "unsynced write lost", "fence", "post-copy page", "revoked, then ABORT", "revoked, then COMMIT"}
	for _, f := range allFaults() {
		names = append(names, f.name)
	}
	for _, name := range names {
		if all.faults[name] == 0 && *schedules >= 1000 {
			t.Errorf("this has never happened: %s", name)
		}
	}
}

// work has another process run schedules. One that panics is named, too.
func work(ctx context.Context, seed, n uint64, results chan<- result) error {
	from, to, err := os.Pipe()
	if err != nil {
		return err
	}
	defer from.Close()
	var said bytes.Buffer
	worker := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestSchedules$", fmt.Sprint("-seed=", seed), fmt.Sprint("-schedules=", n), "-worker")
	worker.Stdout, worker.Stderr, worker.ExtraFiles = &said, &said, []*os.File{to}
	err = worker.Start()
	to.Close()
	for in := json.NewDecoder(bufio.NewReader(from)); err == nil; seed++ {
		var r result
		if in.Decode(&r) != nil {
			err = worker.Wait()
			break
		}
		results <- r
	}
	if err != nil {
		return fmt.Errorf("go test ./e2e/sim -v -run TestSeed -seed %d: %w\n%s", seed, err, &said)
	}
	return nil
}

type tally struct {
	schedules, steps, failed, destroyed int
	took                                time.Duration
	faults, states, violations          map[string]int
}

func (a *tally) add(r result) {
	if a.faults == nil {
		a.faults, a.states, a.violations = map[string]int{}, map[string]int{}, map[string]int{}
	}
	a.schedules, a.steps, a.took = a.schedules+1, a.steps+r.Steps, a.took+r.Took
	for name, n := range r.Faults {
		a.faults[name] += n
	}
	for name, n := range r.States {
		a.states[name] += n
	}
	if a.destroyed += r.Destroyed; r.Violation != "" {
		a.failed++
		a.violations[invariant.FindString(r.Violation)]++
	}
}

var invariant = regexp.MustCompile(`\bI[1-4]\b`)

func (a *tally) print(out io.Writer, took time.Duration, replayed int) {
	fmt.Fprintf(out, "%d schedules of %d steps and %.0f hours in all, in %v; %d were replayed; %d violate I1 to I4\n",
		a.schedules, a.steps, a.took.Hours(), took.Round(time.Second), replayed, a.failed)
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "duplicated (I1)\t%d\nlost, or never settled (I2)\t%d\nanswers lost or doubled (I3)\t%d\nleftovers (I4)\t%d\nother violations\t%d\n",
		a.violations["I1"], a.violations["I2"], a.violations["I3"], a.violations["I4"], a.violations[""])
	fmt.Fprintf(table, "processes destroyed by the fault itself\t%d\n\n", a.destroyed)
	for _, part := range []map[string]int{a.faults, a.states} {
		for _, name := range slices.SortedFunc(maps.Keys(part), func(a, b string) int { return strings.Compare(strings.ToLower(a), strings.ToLower(b)) }) {
			fmt.Fprintf(table, "%s\t%d\n", name, part[name])
		}
		fmt.Fprintln(table)
	}
	_ = table.Flush() // it is a test's log
}
