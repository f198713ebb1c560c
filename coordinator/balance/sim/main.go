// Sim runs the balancer over simulated hosts, beside doing nothing and beside greedy choice, and prints what comes of each. The same
// arguments give the same report.
//
//	sim [flags] [RECORDING...]
//
// A recording is what "migratectl load --follow --json" has printed, with gzip if its name says so. Its hosts are copied until there are
// enough, each copy of the cluster at another point of the recording, which runs in a circle; with -hosts 0 it is replayed as it is.
//
// The model is kind: a process wants the same wherever it is, whereas a real one that falls behind wants more; a tree is one thread; no
// host refuses; a copy takes no processor. It is unkind in two ways:
// a twentieth of the processes cannot move, which only trying finds out, and a copy takes from half to twice the predicted time.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"text/tabwriter"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

func main() {
	s := api.Balancing{}.WithDefaults()
	hosts := flag.Int("hosts", 1000, "how many; 0: those of the recordings, and no generated loads")
	processes := flag.Int("processes", 20_000, "how many, in generated loads")
	seed := flag.Uint64("seed", 1, "of chance")
	lasts := flag.Duration("for", 2*time.Hour, "simulated time")
	flag.Float64Var(&s.CPUThreshold, "cpu", s.CPUThreshold, "the balancer's threshold, and greedy's")
	flag.DurationVar(&s.Hold, "hold", s.Hold, "its hold time")
	flag.DurationVar(&s.CoolDown, "cool-down", s.CoolDown, "its cool-down")
	flag.DurationVar(&s.Payback, "payback", s.Payback, "its payback time")
	flag.IntVar(&s.Budget, "budget", 2000, "its migrations an hour")
	flag.Parse()
	log.SetFlags(0)
	if *hosts < 0 || *processes < 1 || *lasts < time.Minute {
		log.Fatal("it takes hosts, processes, and a minute at least")
	}
	var all []*scenario
	if *hosts > 0 {
		all = generated(*hosts, *processes, *seed)
	}
	for _, path := range flag.Args() {
		recorded, err := replay(path, *hosts, *seed)
		if err != nil {
			log.Fatalf("reading %s: %v", path, err)
		}
		all = append(all, recorded)
	}
	fmt.Fprintf(os.Stdout, legend, *lasts, 100*s.CPUThreshold, s.Hold, s.CoolDown, s.Budget)
	for _, scenario := range all {
		report(os.Stdout, scenario, scenario.run(s, *lasts))
	}
}

const legend = `%v each; threshold %.0f%%, hold %v, cool-down %v, budget %d an hour.

settles   after that there is at most one more move for 100 hosts; "no" if that is in the last quarter
late      moves in the last quarter
again     moves of a process that has moved before
Of the last quarter: spread, the standard deviation of hosts' shares of processors; peak, the highest;
over, hosts above the threshold; unserved, the part of the demand for which its host has no processor.
`

func report(w io.Writer, s *scenario, results []result) {
	fmt.Fprintf(w, "\n%s (%d hosts, %d processes)\n", s.name, len(s.hosts), len(s.processes))
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "\tsettles\tmoves\tlate\tagain\trefused\tcopied\tspread\tpeak\tover\tunserved\t")
	for _, r := range results {
		settles := "no"
		if r.settles {
			settles = r.settled.String()
		}
		fmt.Fprintf(t, "%s\t%s\t%d\t%d\t%d\t%d\t%.0f GiB\t%.1f%%\t%.0f%%\t%.1f%%\t%.2f%%\t\n",
			r.name, settles, r.moves, r.late, r.again, r.refused, r.copied/(1<<30), 100*r.spread, 100*r.peak, 100*r.over, 100*r.unserved)
	}
	_ = t.Flush() // nobody would read of it
}
