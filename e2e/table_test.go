package e2e

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
)

// A table says of each kind of fault what has come of it. A tally is a row of it, by columns.
type (
	table map[string]tally
	tally map[string]int
)

// The columns, but those of a migration's final states.
const (
	columnRuns       = "runs"
	columnFaults     = "faults injected"
	columnMissed     = "after the end" // of the migration, and not counted among those
	columnLost       = "processes lost"
	columnWithHost   = "of these with their host"
	columnDuplicated = "duplicated"
	columnReset      = "connections reset" // or broken in any other way
	columnOrphaned   = "left without a server"
	columnLeftovers  = "leftovers"
	columnHistories  = "not linearizable"
	columnFailed     = "failed" // runs, for one of these reasons or another
)

// add notes a run.
func (tb table) add(row string, n tally, passed bool) {
	if n[columnRuns] = 1; !passed {
		n[columnFailed] = 1
	}
	for _, row := range []string{row, ""} {
		if tb[row] == nil {
			tb[row] = tally{}
		}
		for column, count := range n {
			tb[row][strings.ToLower(column)] += count
		}
	}
}

// print writes these columns, and their sums below.
func (tb table) print(t *testing.T, columns ...string) {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	line := func(name string, n tally) {
		for _, column := range columns {
			name += fmt.Sprint("\t", n[column])
		}
		fmt.Fprintln(w, name)
	}
	fmt.Fprintln(w, t.Name()+"\t"+strings.Join(columns, "\t"))
	for _, row := range slices.Sorted(maps.Keys(tb)) {
		if row != "" {
			line(row, tb[row])
		}
	}
	line("all", tb[""])
	_ = w.Flush() // into memory
	fmt.Fprintln(os.Stdout, text.String())
}

// count notes on how many hosts the process is, and what has become of its connections.
func (f *fault) count(n tally) {
	copies, err := f.process.Copies()
	hosts := make(map[string]bool)
	for _, c := range copies {
		hosts[c.Host] = true
	}
	switch {
	case err != nil:
		f.t.Error(err)
	case len(hosts) == 0:
		n[columnLost]++
	case len(hosts) > 1:
		n[columnDuplicated]++
	}
	n[columnLeftovers] += len(f.left)
	for _, c := range slices.Concat(f.clients, f.silent) {
		if c.Broken {
			n[columnReset]++
		}
	}
}

// countLeftovers notes what the hosts have more than now when the test is over. What is started after this call waits for them to
// look as before, and fails the test otherwise.
func countLeftovers(t *testing.T, n tally) {
	t.Helper()
	before, err := bed.Traces()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		now, err := bed.Traces()
		if err != nil {
			t.Error(err)
		}
		n[columnLeftovers] += len(slices.DeleteFunc(now, func(trace string) bool { return slices.Contains(before, trace) }))
	})
}
