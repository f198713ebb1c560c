package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/migrate"
)

// addConvergence adds the flags for processes that write memory faster than it can be copied.
func addConvergence(cmd *cobra.Command, mode *migrate.Mode, autoConverge *bool, maxThrottle *int) {
	flags := cmd.Flags()
	flags.StringVar((*string)(mode), "mode", "", "memory transfer `MODE`: pre-copy (default), hybrid or post-copy; in the last two, losing the source host before the last page arrives loses the process")
	flags.BoolVar(autoConverge, "auto-converge", false, "slow the process step by step until its remaining memory can be copied within --max-downtime")
	flags.IntVar(maxThrottle, "max-throttle", 0, fmt.Sprintf("highest `PERCENT` of the time for which --auto-converge may stop the process (default %d)", migrate.DefaultMaxThrottle))
}

// checkMaxThrottle rejects a zero, which the API would take for the default.
func checkMaxThrottle(cmd *cobra.Command, percent int) error {
	if cmd.Flags().Changed("max-throttle") && percent == 0 {
		return fmt.Errorf("--max-throttle must be between 1 and %d", migrate.DefaultMaxThrottle)
	}
	return nil
}

// processDuring says what the process did during a round.
func processDuring(r migrate.Round) string {
	switch {
	case r.Frozen:
		return "frozen"
	case r.PostCopy:
		return "post-copy"
	case r.Throttle > 0:
		return fmt.Sprintf("throttled %d%%", r.Throttle)
	}
	return "running"
}

// roundName names the round in progress.
func roundName(p *migrate.Progress) string {
	words := []string{fmt.Sprintf("round %d", p.Round)}
	if p.PostCopy {
		words[0] = "post-copy"
	}
	if p.Throttle > 0 {
		words = append(words, fmt.Sprintf("throttled %d%%", p.Throttle))
	}
	if p.Disconnected {
		words = append(words, "waiting for the source")
	}
	return strings.Join(words, ", ")
}

// postCopyRisk is what comes of fencing a host during post-copy, or "" at other times.
func postCopyRisk(r migrate.Report, host string) string {
	switch {
	case r.State != migrate.StateCommitted || !strings.Contains(r.Reason, "post-copy: "): // see migrate.Record.Report
		return ""
	case host == r.From:
		return fmt.Sprintf("the process runs on %s and is KILLED if it still lacks pages from %s.", r.To, host)
	}
	return fmt.Sprintf("the process has run on %s and is LOST with it. Its outdated copy on %s is killed.", host, r.From)
}
