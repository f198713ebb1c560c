package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// outcome is the exit code that a migration's state stands for, with what has
// to be said of it, or nil.
func outcome(r migrate.Report) error {
	switch r.State {
	case migrate.StateDone, migrate.StateRehearsed:
		if incomplete(r) {
			return &exitError{exitIncomplete, fmt.Errorf("incomplete: %s; check the service on %s", oneLine(r.Reason), r.To)}
		}
		return nil
	case migrate.StateRefused:
		return &exitError{exitRefused, fmt.Errorf("refused: %s", formatBlockers(r.Blockers, false))}
	case migrate.StateLost:
		return &exitError{exitLost, fmt.Errorf("lost: %s; process %d is not running on any host", oneLine(r.Reason), r.PID)}
	case migrate.StateAborted, migrate.StateReverted:
		now := fmt.Sprintf("process %d is still running on %s", r.PID, r.From)
		if r.Ended {
			now = fmt.Sprintf("process %d on %s has exited", r.PID, r.From)
		}
		return &exitError{exitAborted, fmt.Errorf("%s: %s; %s", strings.ToLower(string(r.State)), oneLine(r.Reason), now)}
	}
	return &exitError{exitUndecided, fmt.Errorf("migration %s is %s: see \"migratectl show %s\"", r.ID, r.State, r.ID)}
}

// incomplete also reads the reason, because a coordinator of an earlier release sets no field.
func incomplete(r migrate.Report) bool {
	return r.Incomplete || r.State == migrate.StateDone && migrate.ReportsLoss(r.Reason)
}

// name is a process as people know it.
func name(r migrate.Report) string {
	if names := groupNames(r.Options.Workloads); names != "" && len(r.Options.With) > 0 {
		return names
	}
	if r.Command == "" {
		return fmt.Sprintf("process %d", r.PID)
	}
	return fmt.Sprintf("%d (%s)", r.PID, program(r.Command))
}

// program is a command line without arguments and directories.
func program(command string) string {
	return migrate.Program(oneLine(command))
}

// summarize writes what has become of a migration, and what it cost.
func summarize(w io.Writer, r migrate.Report) { writeReport(w, r, true) }

// writeReport writes the outcome. The full form adds the cost, and the warnings that need no action.
func writeReport(w io.Writer, r migrate.Report, full bool) {
	switch r.State {
	case migrate.StateDone:
		verb := "Moved"
		if incomplete(r) {
			verb = "Incompletely moved"
		}
		fmt.Fprintf(w, "%s %s from %s to %s in %s; downtime %s.\n", verb, name(r), r.From, r.To, duration(r.TotalMS), duration(r.DowntimeMS))
	case migrate.StateRehearsed:
		fmt.Fprintf(w, "Rehearsed moving %s from %s to %s in %s; downtime %s. It is still running on %s.\n", name(r), r.From, r.To, duration(r.TotalMS), duration(r.DowntimeMS), r.From)
	case migrate.StateRefused:
		placement(w, r.Terms.Placement)
		return // nothing was touched, and why is an error
	case migrate.StateAborted, migrate.StateReverted:
		fmt.Fprintf(w, "Did not move %s from %s to %s: %s.\n", name(r), r.From, r.To, oneLine(r.Reason))
	case migrate.StateLost:
		fmt.Fprintf(w, "Lost %s in post-copy from %s to %s: %s.\n", name(r), r.From, r.To, oneLine(r.Reason))
	default:
		fmt.Fprintf(w, "Moving %s from %s to %s: %s.\n", name(r), r.From, r.To, stateOf(r))
	}
	if r.State == migrate.StateDone && r.ToPID != 0 && (len(r.Options.With) == 0 || groupNames(r.Options.Workloads) == "") {
		fmt.Fprintf(w, "Its PID on %s is %d.\n", r.To, r.ToPID)
	}
	if r.State == migrate.StateDone && len(r.Addresses) > 0 {
		var texts []string
		for _, p := range r.Addresses {
			texts = append(texts, p.Addr().String())
		}
		fmt.Fprintf(w, "Service addresses: %s moved to %s.\n", strings.Join(texts, ", "), r.To)
	}
	for _, p := range r.PassedOn {
		if p.Connections > 0 {
			fmt.Fprintf(w, "%s forwards %d connections to %s and must stay up until they close.\n", p.Host, p.Connections, p.To)
		}
		if p.Streams > 0 {
			fmt.Fprintf(w, "%s relays %s for %s; both hosts must stay up.\n", p.Host, plural(p.Streams, "standard stream"), p.To)
		}
	}
	if (r.State == migrate.StateRehearsed || r.State == migrate.StateDone) && r.Reason != "" {
		fmt.Fprintln(w, "warning:", oneLine(r.Reason))
	}
	if r.Advice != "" {
		fmt.Fprintln(w, "note:", oneLine(r.Advice))
	}
	if len(r.Terms.Policies) > 0 {
		fmt.Fprintf(w, "Policies applied: %s.\n", strings.Join(r.Terms.Policies, ", "))
	}
	warnings(w, slices.DeleteFunc(slices.Clone(r.Warnings), func(f migrate.Finding) bool { return !full && !f.NeedsAttention() }))
	placement(w, r.Terms.Placement)
	if full {
		writeCost(w, r)
	}
	if r.State.Final() && !r.Settled {
		fmt.Fprintf(w, "\nCleanup is still in progress: see \"migratectl show %s\".\n", r.ID)
	}
}

// writeCost writes the rounds, and the breakdown of the times.
func writeCost(w io.Writer, r migrate.Report) {
	if len(r.Rounds) > 0 {
		fmt.Fprintln(w)
		rounds(w, r.Rounds)
	}
	if r.DowntimeMS > 0 || len(r.Rounds) > 0 {
		fmt.Fprintln(w)
		fmt.Fprintf(w, "downtime  %s%s\n", duration(r.DowntimeMS), parts(r.PhasesMS, downtimePhases))
		if r.StoppedMS > r.DowntimeMS {
			fmt.Fprintf(w, "stops     %s in all, with those before the freeze; longest %s\n", duration(r.StoppedMS), duration(r.LongestStopMS))
		}
		if f := r.FastPath; f.Dumped > 0 {
			fmt.Fprintf(w, "fast path %d of %d processes; %d dumped in full\n", f.Proven, f.Proven+f.Dumped, f.Dumped)
		}
		for _, miss := range r.FastPathMisses {
			fmt.Fprintf(w, "          process %d %s\n", miss.PID, oneLine(miss.Cause))
		}
		fmt.Fprintf(w, "total     %s%s\n", duration(r.TotalMS), parts(r.PhasesMS, []string{migrate.PhasePreflight, migrate.PhasePrecopy, migrate.PhasePostCopy}))
		fmt.Fprintf(w, "memory    %s, of which %s went over the network\n", size(r.Bytes), size(r.WireBytes))
	}
}

// downtimePhases add up to the downtime.
var downtimePhases = []string{
	migrate.PhaseStop, migrate.PhaseDump, migrate.PhaseTransfer, migrate.PhaseRestore, migrate.PhaseDecide, migrate.PhaseResume,
}

// parts are the phases that a time consists of, as far as they are known.
func parts(phases map[string]float64, names []string) string {
	var known []string
	for _, name := range names {
		if ms, ok := phases[name]; ok {
			known = append(known, fmt.Sprintf("%s %s", name, duration(ms)))
		}
	}
	if known == nil {
		return ""
	}
	return ": " + strings.Join(known, ", ")
}

func rounds(w io.Writer, rounds []migrate.Round) {
	var rows [][]string
	for _, r := range rounds {
		rows = append(rows, []string{
			fmt.Sprint(r.N), fmt.Sprint(r.Pages), size(r.Bytes), size(r.WireBytes), duration(r.MS), processDuring(r),
		})
	}
	table(w, []string{"ROUND", "PAGES", "MEMORY", "WIRE", "TIME", "PROCESS"}, rows)
}

// warnings tells what is not as it was. What merely begins anew is left to check, and to --json: every process has some of it.
func warnings(w io.Writer, all []migrate.Finding) {
	for _, f := range all {
		if f.Code.Class() != migrate.ClassRecreated {
			fmt.Fprintln(w, "warning:", oneLine(f.String()))
		}
	}
}

// placement tells why a host was chosen, and why not the others.
func placement(w io.Writer, all []migrate.Candidate) {
	if len(all) == 0 {
		return
	}
	var rows [][]string
	for _, c := range all {
		rows = append(rows, []string{cmp.Or(c.Host, "..."), yesNo(c.Chosen), c.Why})
	}
	fmt.Fprintln(w)
	table(w, []string{"HOST", "CHOSEN", "WHY"}, rows)
}

func yesNo(is bool) string {
	if is {
		return "yes"
	}
	return "no"
}

// stateOf is the state of a migration, and in the queue what it waits for.
func stateOf(r migrate.Report) string {
	if (r.State == migrate.StatePending || r.State == migrate.StateCommitted && r.Options.Mode.Lazy()) && r.Reason != "" {
		return fmt.Sprintf("%s, %s", r.State, oneLine(r.Reason))
	}
	return stateName(r)
}

// stateIncomplete is shown in place of DONE for an incomplete migration. JSON keeps DONE.
const stateIncomplete = "INCOMPLETE"

// stateName is the state that lists show.
func stateName(r migrate.Report) string {
	if r.State == migrate.StateDone && incomplete(r) {
		return stateIncomplete
	}
	return string(r.State)
}
