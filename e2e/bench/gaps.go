package main

import (
	"fmt"
	"strings"
	"time"
)

// A gap is a time in which the clock inside a workload did not run.
type gap struct {
	start  int64 // CLOCK_REALTIME, in nanoseconds
	length time.Duration
	host   string // on which it ended
}

// parseGaps finds the clock's lines in a workload's output.
func parseGaps(output string) (all []gap) {
	for line := range strings.Lines(output) {
		var g gap
		if _, err := fmt.Sscanf(line, "gap %d %d %s\n", &g.start, &g.length, &g.host); err == nil && strings.HasSuffix(line, "\n") {
			all = append(all, g)
		}
	}
	return all
}

// splitGaps returns the gap in which the workload arrived on a host, and the longest one before it.
func splitGaps(all []gap, host string) (freeze gap, earlier time.Duration, arrived bool) {
	for i, g := range all {
		if g.host == host {
			return g, earlier, true
		}
		if i+1 == len(all) || all[i+1].start != g.start { // the clock repeats a freeze whose new host it saw late
			earlier = max(earlier, g.length)
		}
	}
	return gap{}, earlier, false
}
