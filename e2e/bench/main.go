// Bench measures migrations in a lab. By default it compares the downtime of this tree with a
// baseline revision, and with CRIU if a working one is in PATH, as seen from inside each workload.
// Flags select other measurements: downtime by memory size, clients of the HTTP API, carried data,
// and the cost of the sys_exit tracepoint to other processes.
//
// Nothing is judged: absolute figures depend on the machine.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"text/tabwriter"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// sizes of memory, in MiB, and what is done to it.
var (
	sizes = []int{64, 256, 1024, 4096}
	loads = []load{{"idle", 1}, {"writing", 20000}}
)

// A load is how many pages the program writes in a second; it cannot be 0.
type load struct {
	name string
	rate int
}

// trees are programs of which the kernel knows much.
var trees = []struct {
	name string
	args []string
}{
	{"50 processes", []string{"sh", "-c", "for n in $(seq 49); do sleep infinity & done; echo ready; wait"}},
	{"2,000 threads, 10,000 files", []string{"sh", "-c", "ulimit -n 16384 && exec python3 -c \"$0\"", `
import os, threading
files = [os.open("/dev/null", os.O_RDONLY) for _ in range(2000)] + [os.eventfd(n) for n in range(3000)] + [os.pipe() for _ in range(2500)]
threading.stack_size(65536)
for _ in range(1999):
    threading.Thread(target=threading.Event().wait, daemon=True).start()
print("ready", flush=True)
threading.Event().wait()
`}},
}

func main() {
	lab.Main() // a lab's hosts are this program run again
	moves := flag.Int("moves", 5, "how often each program is moved")
	largest := flag.Int("largest", 4096, "largest size, in MiB; below the smallest: trees and clients; 0: clients alone")
	alone := flag.Bool("pollers", false, "only the downtime while clients poll and watch the HTTP API")
	data := flag.Bool("storage", false, "only the downtime with carried data, against shared storage and the baseline")
	dataMiB := flag.Int("storage-mib", 5120, "size of the large file for -storage; 0: skip that row")
	dataFiles := flag.Int("storage-files", 100_000, "number of small files for -storage; 0: skip that row")
	disk := flag.String("disk", "/var/tmp", "directory for the hosts' local storage for -storage; empty: in memory")
	bySize := flag.Bool("sizes", false, "only this tree: downtime by memory size, and what clients notice")
	memory := flag.Bool("memory", false, "only the copy of memory: write-heavy processes, copy time, agent memory")
	tracepoint := flag.Bool("tracepoint", false, "only what a migration's sys_exit tracepoint costs the system calls of other processes")
	var c comparison
	flag.BoolVar(&c.work, "work", true, "count the agents' CPU time and system calls in the freeze, in two extra moves a row (needs BPF)")
	flag.StringVar(&c.baseline, "baseline", targetBaseline, "revision, or directory of programs, to compare with; empty: none")
	flag.StringVar(&c.current, "bin", "", "directory of programs to measure instead of this tree")
	flag.StringVar(&c.rows, "rows", "", "rows to compare, of "+scenarioKeys())
	flag.BoolVar(&c.quick, "quick", false, "compare only the rows that take seconds, with two moves each")
	flag.StringVar(&c.chart, "chart", "", "SVG file to draw the comparison into")
	flag.StringVar(&c.traces, "traces", "", "directory for the agents' execution traces of each row's last move")
	flag.StringVar(&c.freezes, "freezes", "", "file for the times of this tree's freezes, a line for each row, as perf report --time takes them")
	flag.Parse()
	if c.moves = *moves; c.quick {
		c.moves = 2
	}
	if *moves < 1 {
		fmt.Fprintln(os.Stderr, "bench: -moves must be at least 1")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGINT, unix.SIGTERM)
	defer stop()
	var err error
	switch {
	case *tracepoint:
		err = c.tracepoint(ctx, os.Stdout)
	case *memory:
		err = c.memory(ctx, os.Stdout)
	case *data:
		err = c.storage(ctx, os.Stdout, *dataMiB, *dataFiles, *disk)
	case *bySize || *alone:
		err = run(ctx, os.Stdout, *moves, *largest, *alone)
	default:
		err = c.run(ctx, os.Stdout)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

// phases that add up to the downtime, in the order in which they are passed.
var phases = []string{
	migrate.PhaseStop, migrate.PhaseDump, migrate.PhaseTransfer, migrate.PhaseRestore, migrate.PhaseDecide, migrate.PhaseResume,
}

func run(ctx context.Context, out io.Writer, moves, largest int, pollersAlone bool) (err error) {
	bed, err := testbed.Up(ctx, lab.Options{Hosts: 3})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, bed.Down(context.WithoutCancel(ctx))) }()
	if pollersAlone {
		return polled(ctx, bed, out, 2*moves)
	}
	fmt.Fprintf(out, "Times in milliseconds, memory in MiB; the median of %d moves by downtime.\n\n", moves)
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(t, "program\tload\tdowntime\t%s\ttotal\trounds\tmemory\twire\tratio\tMiB/s\t\n", strings.Join(phases, "\t"))
	for _, size := range sizes {
		for _, load := range loads {
			if size > largest {
				continue
			}
			r, err := measure(ctx, bed, moves, "$BIN/workload", "memory", "-threads", "2",
				"-size", fmt.Sprintf("%dMiB", size), "-rate", fmt.Sprint(load.rate), "-ask", "$ASK")
			if err != nil {
				return fmt.Errorf("%d MiB, %s: %w", size, load.name, err)
			}
			row(t, fmt.Sprintf("%d MiB", size), load.name, r)
		}
	}
	if largest > 0 {
		for _, c := range trees {
			r, err := measure(ctx, bed, moves, c.args...)
			if err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			row(t, c.name, "idle", r)
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if largest >= shared {
		if err := workers(ctx, bed, out); err != nil {
			return err
		}
	}
	if err := clients(ctx, bed, out, 4*moves); err != nil {
		return err
	}
	return polled(ctx, bed, out, 2*moves)
}

// What workers have in common since they were forked, in MiB.
const (
	workerCount = 20
	shared      = 500
)

// workers moves a process whose children have its memory in common, and prints what all of them take up before and after.
func workers(ctx context.Context, bed *testbed.Bed, out io.Writer) error {
	p, err := bed.Start(ctx, "host-a", "$BIN/workload", "memory", "-threads", "1", "-rate", "1",
		"-size", fmt.Sprintf("%dMiB", shared), "-workers", fmt.Sprint(workerCount), "-ask", "$ASK")
	if err != nil {
		return err
	}
	defer func() { _ = p.End(context.WithoutCancel(ctx), unix.SIGKILL) }()
	var before, after uint64
	var r testbed.Result
	for _, to := range []string{"host-b", "host-a"} { // the first move leaves pages of zeros behind, which take up nothing then
		if before, err = p.Memory(); err != nil {
			return err
		}
		if r, err = bed.Move(ctx, p, to); err != nil {
			return err
		}
		if r.Code != 0 {
			return errors.New(r.Stderr)
		}
		if after, err = p.Memory(); err != nil {
			return err
		}
	}
	const mib = 1 << 20
	fmt.Fprintf(out, "\n%d forked workers that share %d MiB: %.1f MiB before the move, %.1f MiB after it, %.1f MiB have crossed; downtime %.1f ms.\n",
		workerCount, shared, float64(before)/mib, float64(after)/mib, float64(r.Bytes)/mib, r.DowntimeMS)
	return nil
}

func row(t io.Writer, what, load string, r migrate.Report) {
	const mib = 1 << 20
	fmt.Fprintf(t, "%s\t%s\t%.1f\t", what, load, r.DowntimeMS)
	for _, name := range phases {
		fmt.Fprintf(t, "%.1f\t", r.PhasesMS[name])
	}
	bytes, wire := float64(r.Bytes)/mib, float64(r.WireBytes)/mib
	fmt.Fprintf(t, "%.0f\t%d\t%.0f\t%.0f\t%.2f\t%.0f\t\n",
		r.TotalMS, len(r.Rounds), bytes, wire, bytes/wire, 1000*bytes/r.PhasesMS[migrate.PhasePrecopy])
}

// measure moves a program there and back and returns the median.
func measure(ctx context.Context, bed *testbed.Bed, moves int, program ...string) (migrate.Report, error) {
	p, err := bed.Start(ctx, "host-a", program...)
	if err != nil {
		return migrate.Report{}, err
	}
	defer func() { _ = p.End(context.WithoutCancel(ctx), unix.SIGKILL) }()
	var reports []migrate.Report
	for range moves {
		to := map[string]string{"host-a": "host-b", "host-b": "host-a"}[p.Host]
		r, err := bed.Move(ctx, p, to)
		if err != nil {
			return r.Report, err
		}
		if r.Code != 0 {
			return r.Report, errors.New(r.Stderr)
		}
		reports = append(reports, r.Report)
	}
	slices.SortFunc(reports, func(a, b migrate.Report) int { return cmp.Compare(a.DowntimeMS, b.DowntimeMS) })
	return reports[len(reports)/2], nil
}
