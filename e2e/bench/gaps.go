package main

import (
	"fmt"
	"strings"
	"time"
)

// A gap is a time in which the clock inside a workload did not run.
type gap struct {
	length time.Duration
	host   string // on which it ended
}

// parseGaps finds the clock's lines in a workload's output.
func parseGaps(output string) (all []gap) {
	for line := range strings.Lines(output) {
		var g gap
		var start int64
		if _, err := fmt.Sscanf(line, "gap %d %d %s\n", &start, &g.length, &g.host); err == nil && strings.HasSuffix(line, "\n") {
			all = append(all, g)
		}
	}
	return all
}

// splitGaps returns the gap in which the workload arrived on a host, and the longest one before it.
func splitGaps(all []gap, host string) (downtime, earlier time.Duration, arrived bool) {
	for _, g := range all {
		if g.host == host {
			return g.length, earlier, true
		}
		earlier = max(earlier, g.length)
	}
	return 0, earlier, false
}
