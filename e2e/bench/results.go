package main

import (
	"cmp"
	"fmt"
	"html"
	"io"
	"math"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// ranked returns the samples with the median and the highest value.
func ranked(all []sample, value func(sample) time.Duration) (median, worst sample) {
	sorted := slices.SortedFunc(slices.Values(all), func(a, b sample) int { return cmp.Compare(value(a), value(b)) })
	return sorted[(len(sorted)-1)/2], sorted[len(sorted)-1]
}

func downtimeOf(s sample) time.Duration { return s.downtime }
func earlierOf(s sample) time.Duration  { return s.earlier }

// stallOf is the longest stop, whether it is the freeze or an earlier one.
func stallOf(s sample) time.Duration { return max(s.downtime, s.earlier) }

func medianMS(all []sample, value func(sample) time.Duration) float64 {
	median, _ := ranked(all, value)
	return ms(value(median))
}

// A series is one engine's samples of a scenario.
type series struct {
	engine  string
	samples []sample
}

func (r *result) series() []series {
	all := []series{{"this tree", r.current}, {"baseline", r.baseline}, {"CRIU", r.criu}}
	return slices.DeleteFunc(all, func(s series) bool { return len(s.samples) == 0 })
}

func printResults(out io.Writer, results []result) error {
	fmt.Fprint(out, "Milliseconds, measured inside the workload. Phases are the engine's own, for the median migration.\n"+
		"Ratios compare the longest stop with the baseline's; their targets are upper limits, and apply if the baseline is "+targetBaseline+".\n"+
		"\"earlier\" is the longest stop of 2 ms or more before the freeze. \"estimate\" is the predicted share of the downtime.\n\n")
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(t, "workload\tengine\tmedian\tworst\tratio\ttarget\t%s\tearlier\tof freeze\ttarget\testimate\t\n", strings.Join(phases, "\t"))
	for _, r := range results {
		for i, s := range r.series() {
			name, toBaseline, target, earlierTarget := "", "", "", ""
			if i == 0 {
				name, earlierTarget = r.name, "1"
			}
			if i == 0 && len(r.baseline) > 0 {
				toBaseline = ratio(medianMS(r.current, stallOf), medianMS(r.baseline, stallOf))
			}
			if i == 0 && r.target > 0 {
				target = fmt.Sprint(r.target)
			}
			median, worst := ranked(s.samples, downtimeOf)
			fmt.Fprintf(t, "%s\t%s\t%.1f\t%.1f\t%s\t%s\t", name, s.engine, ms(median.downtime), ms(worst.downtime), toBaseline, target)
			for _, phase := range phases {
				if took, ok := median.phases[phase]; ok {
					fmt.Fprintf(t, "%.1f", took)
				}
				fmt.Fprint(t, "\t")
			}
			earlier := medianMS(s.samples, earlierOf)
			fmt.Fprintf(t, "%.1f\t%s\t%s\t%s\t\n", earlier, ratio(earlier, ms(median.downtime)), earlierTarget, estimates(s.samples))
		}
	}
	if err := t.Flush(); err != nil {
		return err
	}
	for _, r := range results {
		r.printExtras(out)
		if i := slices.IndexFunc(results, func(other result) bool { return other.key == r.like }); i >= 0 {
			fmt.Fprintf(out, "\n%s: %s times the downtime of %s (target: %v).\n",
				r.name, ratio(medianMS(r.current, downtimeOf), medianMS(results[i].current, downtimeOf)), results[i].name, r.times)
		}
	}
	near, moves := 0, 0
	for _, r := range results {
		for _, s := range r.current {
			if moves++; math.Abs(s.estimate-1) <= 0.3 {
				near++
			}
		}
	}
	_, err := fmt.Fprintf(out, "\nThe estimate was within 30%% in %d of %d migrations.\n", near, moves)
	return err
}

// printExtras prints the figures that only some rows have.
func (r *result) printExtras(out io.Writer) {
	figure := func(name string, value func(sample) time.Duration) {
		if now := medianMS(r.current, value); now != 0 && len(r.baseline) > 0 {
			was := medianMS(r.baseline, value)
			fmt.Fprintf(out, "\n%s: %s %.0f, baseline %.0f, ratio %s.\n", r.name, name, now, was, ratio(now, was))
		} else if now != 0 {
			fmt.Fprintf(out, "\n%s: %s %.0f.\n", r.name, name, now)
		}
	}
	figure("longest wait of a client", func(s sample) time.Duration { return s.waited })
	figure("lost service", func(s sample) time.Duration { return s.lost })
	if r.lost != nil {
		printRounds(out, "this tree", r.current)
		printRounds(out, "baseline", r.baseline)
	}
	if missed := slices.DeleteFunc(slices.Clone(r.current), func(s sample) bool { return len(s.misses) == 0 }); len(missed) > 0 {
		fmt.Fprintf(out, "\n%s: %d of %d migrations missed the fast path; a process %s.\n", r.name, len(missed), len(r.current), missed[0].misses[0].Cause)
	}
}

// printRounds attributes lost service. Each page of a later round has cost the process one write fault.
func printRounds(out io.Writer, engine string, samples []sample) {
	for _, s := range samples {
		first, later := s.rounds[0], migrate.Round{}
		for _, r := range s.rounds[1:] {
			later.MS, later.Pages = later.MS+r.MS, later.Pages+r.Pages
		}
		fmt.Fprintf(out, "  %s lost %.0f: the first round took %.0f and sent %d of %d MiB; %d more took %.0f, after %d write faults.\n",
			engine, ms(s.lost), first.MS, first.WireBytes>>20, first.Bytes>>20, len(s.rounds)-1, later.MS, later.Pages)
	}
}

// ratio is empty if there is no reference.
func ratio(value, reference float64) string {
	if reference == 0 {
		return ""
	}
	return fmt.Sprintf("%.2f", value/reference)
}

// meanWork returns the CPU time in milliseconds and the system calls of an average sample.
func meanWork(all []sample) (cpu, calls float64) {
	for _, s := range all {
		cpu, calls = cpu+ms(s.work.cpu)/float64(len(all)), calls+float64(s.work.calls)/float64(len(all))
	}
	return cpu, calls
}

// printWork prints nothing if no work was measured.
func printWork(out io.Writer, results []result) error {
	results = slices.DeleteFunc(slices.Clone(results), func(r result) bool { return len(r.currentWork) == 0 })
	if len(results) == 0 {
		return nil
	}
	fmt.Fprint(out, "\nBoth agents' CPU time (ms) and system calls inside the freeze; the mean of extra migrations, which are traced.\n\n")
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(t, "workload\tengine\tCPU\tratio\tcalls\tratio\t\n")
	for _, r := range results {
		cpu, calls := meanWork(r.currentWork)
		baseCPU, baseCalls := meanWork(r.baselineWork)
		fmt.Fprintf(t, "%s\tthis tree\t%.1f\t%s\t%.0f\t%s\t\n", r.name, cpu, ratio(cpu, baseCPU), calls, ratio(calls, baseCalls))
		if len(r.baselineWork) > 0 {
			fmt.Fprintf(t, "\tbaseline\t%.1f\t\t%.0f\t\t\n", baseCPU, baseCalls)
		}
	}
	return t.Flush()
}

// estimates is the range of the estimates, as percentages of the downtime.
func estimates(all []sample) string {
	byEstimate := func(a, b sample) int { return cmp.Compare(a.estimate, b.estimate) }
	if most := slices.MaxFunc(all, byEstimate).estimate; most > 0 {
		return fmt.Sprintf("%.0f-%.0f%%", 100*slices.MinFunc(all, byEstimate).estimate, 100*most)
	}
	return ""
}

// drawChart draws the median downtimes as SVG bars on a logarithmic scale from 1 ms to 10 s.
func drawChart(results []result, baseline string) string {
	const left, decade, bar, top = 240, 110, 14, 46
	colours := map[string]string{"this tree": "#0b7285", "baseline": "#adb5bd", "CRIU": "#e8a317"}
	var body strings.Builder
	y := top
	for _, r := range results {
		fmt.Fprintf(&body, "<text x='%d' y='%d' text-anchor='end'>%s</text>\n", left-8, y+bar-3, html.EscapeString(r.name))
		for _, s := range r.series() {
			took := medianMS(s.samples, downtimeOf)
			width := decade * math.Log10(max(took, 1))
			fmt.Fprintf(&body, "<rect x='%d' y='%d' width='%.0f' height='%d' fill='%s'/>", left, y, width, bar-2, colours[s.engine])
			fmt.Fprintf(&body, "<text x='%.0f' y='%d'>%.0f ms, %s</text>\n", left+width+4, y+bar-3, took, s.engine)
			y += bar
		}
		y += bar / 2
	}
	title := "Median downtime, logarithmic scale"
	if baseline != "" {
		title += "; baseline " + html.EscapeString(baseline)
	}
	return fmt.Sprintf("<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 %d %d' font-family='sans-serif' font-size='11'>\n"+
		"<rect width='100%%' height='100%%' fill='white'/><text x='%d' y='24' font-size='14'>%s</text>\n%s</svg>\n", left+5*decade, y+bar, left, title, &body)
}
