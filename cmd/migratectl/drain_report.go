package main

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

func describeDrain(w io.Writer, d migrate.Drain) {
	switch d.State {
	case migrate.DrainMarked:
		fmt.Fprintf(w, "%s is unschedulable until \"migratectl undrain %s\".\n", d.Host, d.Host)
		return
	case migrate.DrainRunning:
		fmt.Fprintf(w, "Draining %s: see \"migratectl drains\".\n", d.Host)
		return
	case migrate.DrainDone:
		fmt.Fprintf(w, "Drain of %s finished: %s.\n", d.Host, tally(d))
	case migrate.DrainUndone:
		fmt.Fprintf(w, "Drain of %s cancelled: %s.\n", d.Host, tally(d))
	default:
		fmt.Fprintf(w, "Drain of %s %s: %s.\n", d.Host, d.State, tally(d))
	}
	drainDetails(w, d)
}

// drainDetails writes the trees of a drain, their findings, and what is left on the host.
func drainDetails(w io.Writer, d migrate.Drain) {
	drainFindings(w, d)
	describeStaying(w, d)
	if d.Remaining != nil {
		fmt.Fprintln(w)
		describeRemaining(w, d.Host, *d.Remaining)
	}
}

func drainFindings(w io.Writer, d migrate.Drain) {
	if len(d.Trees) > 0 {
		fmt.Fprintln(w)
		listTrees(w, d.Trees)
	}
	for _, f := range d.Findings {
		var text bytes.Buffer
		if i := slices.IndexFunc(d.Trees, func(t migrate.DrainedTree) bool { return t.Migration == f.Migration && t.ToPID != 0 }); i >= 0 {
			fmt.Fprintf(&text, "PID on %s: %d\n", d.Trees[i].To, d.Trees[i].ToPID)
		}
		for _, a := range f.Addresses {
			fmt.Fprintln(&text, "with service address", a)
		}
		for _, line := range findingLines(f.Blockers, false) {
			fmt.Fprintln(&text, "blocker:", line)
		}
		if warnings(&text, f.Warnings); text.Len() > 0 {
			fmt.Fprintf(w, "\n%d (%s):\n", f.PID, program(f.Command))
		}
		for line := range strings.Lines(text.String()) {
			fmt.Fprint(w, "  ", line)
		}
	}
	if len(d.Warnings) > 0 {
		fmt.Fprintln(w)
		warnings(w, d.Warnings)
	}
}

// describeStaying says how to let a reboot stop each tree that stays.
func describeStaying(w io.Writer, d migrate.Drain) {
	var commands []string
	for _, t := range d.Trees {
		command := migrate.PolicyCommand("restart", migrate.Process{PID: t.PID, Command: t.Command, Workload: t.Workload}, "--restartable")
		if t.State == migrate.TreeStays && !t.Restartable && !slices.Contains(commands, command) {
			commands = append(commands, command)
		}
	}
	if len(commands) > 0 && !d.SafeToReboot {
		fmt.Fprintln(w, "\nTo let a reboot stop a workload that stays, declare it restartable:")
		for _, command := range commands {
			fmt.Fprintln(w, " ", oneLine(command))
		}
		fmt.Fprintln(w, "A policy applies on all hosts until it is removed.")
		if slices.ContainsFunc(commands, func(c string) bool { return strings.Contains(c, `\.\.\.$'`) }) {
			fmt.Fprintln(w, "A policy sees only the first 256 bytes of a command line, so it also matches longer ones that differ after those.")
		}
	}
}

func describeRemaining(w io.Writer, host string, left migrate.Remaining) {
	for _, p := range left.Addresses {
		fmt.Fprintf(w, "warning: service address %v remains on %s (to reassign it: migratectl address rm %[1]v && migratectl address add %[3]v --host HOST)\n", p.Addr(), host, p)
	}
	for _, b := range left.Blockers {
		fmt.Fprintln(w, "blocker:", oneLine(b.String()))
	}
	if len(left.Restartable) > 0 {
		fmt.Fprintf(w, "A reboot stops these restartable workloads: %s.\n", oneLine(strings.Join(left.Restartable, ", ")))
	}
	if left.Connections > 0 {
		fmt.Fprintf(w, "%s still forwards %s for migrated processes.\n", host, plural(left.Connections, "connection"))
	}
	if left.Streams > 0 {
		fmt.Fprintf(w, "%s still relays %s for migrated processes.\n", host, plural(left.Streams, "standard stream"))
	}
	switch {
	case left.Error != "":
		fmt.Fprintf(w, "The state of %s is unknown: %s.\n", host, oneLine(left.Error))
	case left.SafeToReboot():
		fmt.Fprintf(w, "%s is safe to reboot.\n", host)
	case left.Connections+left.Streams+len(left.Blockers) == 0:
		fmt.Fprintf(w, "No migrated process depends on %s, but a reboot would stop the processes left on it (%d).\n", host, left.Processes)
	}
}

// rebootable is the short answer to whether a drained host can be rebooted.
func rebootable(d migrate.Drain) string {
	if d.State != migrate.DrainRunning && (d.Remaining == nil || d.Remaining.Error != "") {
		return "unknown"
	}
	return yesNo(d.SafeToReboot)
}

// wasLost reports a tree that left the host but did not survive post-copy.
func wasLost(t migrate.DrainedTree) bool { return t.State == migrate.TreeMoved && t.Why != "" }

func countLost(d migrate.Drain) (n int) {
	for _, t := range d.Trees {
		if wasLost(t) {
			n++
		}
	}
	return n
}

func countIncomplete(d migrate.Drain) (n int) {
	for _, t := range d.Trees {
		if t.Incomplete && !wasLost(t) {
			n++
		}
	}
	return n
}

// countStaying counts the trees that stay and are not restartable.
func countStaying(d migrate.Drain) (n int) {
	for _, t := range d.Trees {
		if t.State == migrate.TreeStays && !t.Restartable {
			n++
		}
	}
	return n
}

func drainOutcome(d migrate.Drain) error {
	unsafe := func(format string, args ...any) error {
		return &exitError{exitRefused, fmt.Errorf("%s is not safe to reboot: %s", d.Host, fmt.Sprintf(format, args...))}
	}
	switch stay, left := countStaying(d), d.Remaining; {
	case d.State != migrate.DrainRunning && countLost(d) > 0:
		return &exitError{exitLost, fmt.Errorf("the drain of %s lost %s during post-copy", d.Host, plural(countLost(d), "process tree"))}
	case d.State != migrate.DrainRunning && slices.ContainsFunc(d.Findings, func(f migrate.TreeFindings) bool { return f.Incomplete }):
		return &exitError{exitIncomplete, fmt.Errorf("processes from %s lost state during their migration; see the warnings, and check those services", d.Host)}
	case d.State == migrate.DrainExpired:
		return &exitError{exitAborted, fmt.Errorf("the deadline passed before %s was drained", d.Host)}
	case d.State == migrate.DrainUndone:
		return &exitError{exitAborted, fmt.Errorf("the drain of %s was cancelled by undrain", d.Host)}
	case d.State != migrate.DrainDone, d.SafeToReboot:
		return nil
	case d.Overflows:
		return unsafe("one drain handles at most %d process trees; drain it again", migrate.MaxDrainedTrees)
	case stay > 0:
		return unsafe("%s cannot migrate", plural(stay, "process tree"))
	case left == nil: // a coordinator of an earlier release
		return nil
	case left.Error != "":
		return unsafe("its state is unknown; check its agent and drain it again")
	case len(left.Blockers) > 0:
		return unsafe("%s", oneLine(left.Blockers[0].Detail))
	case left.Processes > 0:
		return unsafe("new processes have started; drain it again")
	}
	return unsafe("forwarded connections or relayed streams depend on it; wait for them to end with \"migratectl drain %s --wait\"", d.Host)
}
