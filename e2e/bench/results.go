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
)

// ranked returns the samples with the median and the highest value.
func ranked(all []sample, value func(sample) time.Duration) (median, worst sample) {
	sorted := slices.SortedFunc(slices.Values(all), func(a, b sample) int { return cmp.Compare(value(a), value(b)) })
	return sorted[(len(sorted)-1)/2], sorted[len(sorted)-1]
}

func downtimeOf(s sample) time.Duration { return s.downtime }
func earlierOf(s sample) time.Duration  { return s.earlier }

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
		"\"earlier\" is the longest stop before the freeze. Ratios are to the baseline, targets to 22f9855. \"estimate\" is the predicted share of the downtime.\n\n")
	t := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(t, "workload\tengine\tmedian\tworst\tratio\ttarget\t%s\tearlier\tratio\testimate\t\n", strings.Join(phases, "\t"))
	for _, r := range results {
		for i, s := range r.series() {
			ratio := func(value func(sample) time.Duration) string {
				if i > 0 || len(r.baseline) == 0 || medianMS(r.baseline, value) == 0 {
					return ""
				}
				return fmt.Sprintf("%.2f", medianMS(r.current, value)/medianMS(r.baseline, value))
			}
			name, target := "", ""
			if i == 0 {
				name = r.name
			}
			if i == 0 && r.target > 0 {
				target = fmt.Sprint(r.target)
			}
			median, worst := ranked(s.samples, downtimeOf)
			fmt.Fprintf(t, "%s\t%s\t%.1f\t%.1f\t%s\t%s\t", name, s.engine, ms(median.downtime), ms(worst.downtime), ratio(downtimeOf), target)
			for _, phase := range phases {
				if took, ok := median.phases[phase]; ok {
					fmt.Fprintf(t, "%.1f", took)
				}
				fmt.Fprint(t, "\t")
			}
			fmt.Fprintf(t, "%.1f\t%s\t%s\t\n", medianMS(s.samples, earlierOf), ratio(earlierOf), estimates(s.samples))
		}
	}
	if err := t.Flush(); err != nil {
		return err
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
