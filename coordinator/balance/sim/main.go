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
	hosts := flag.Int("hosts", 1000, "number of hosts; 0 uses the recorded hosts and skips generated loads")
	processes := flag.Int("processes", 20_000, "number of processes in generated loads")
	seed := flag.Uint64("seed", 1, "random seed")
	lasts := flag.Duration("for", 2*time.Hour, "simulated time")
	flag.Float64Var(&s.CPUThreshold, "cpu", s.CPUThreshold, "CPU threshold for the balancer and the greedy strategy")
	flag.DurationVar(&s.Hold, "hold", s.Hold, "balancer hold time")
	flag.DurationVar(&s.CoolDown, "cool-down", s.CoolDown, "balancer cool-down time")
	flag.DurationVar(&s.Payback, "payback", s.Payback, "balancer payback time")
	flag.IntVar(&s.Budget, "budget", 2000, "maximum balancer migrations per hour")
	flag.Parse()
	log.SetFlags(0)
	if *hosts < 0 || *processes < 1 || *lasts < time.Minute {
		log.Fatal("-hosts must not be negative, -processes must be at least 1, and -for must be at least 1m")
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

const legend = `%v per run; threshold %.0f%%, hold %v, cool-down %v, budget %d per hour.
settles   time after which at most one move per 100 hosts follows; "no" if in the last quarter
late      moves in the last quarter
again     repeated moves of the same process
Measured over the last quarter:
spread    standard deviation of host CPU load
peak      highest host CPU load
over      hosts above the threshold
unserved  share of CPU demand that exceeds host capacity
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
