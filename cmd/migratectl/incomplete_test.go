package main

import (
	"errors"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/pagurus-project/pagurus/migrate"
)

func TestIncomplete(t *testing.T) {
	code := func(err error) int {
		if exit, ok := errors.AsType[*exitError](err); ok {
			return exit.code
		}
		return exitDone
	}
	for reason, want := range map[string]int{
		"":                                  exitDone,
		"not preserved: 1 unread datagrams": exitDone,
		"lost during migration: a file":     exitIncomplete,
		"not preserved: 1 unread datagrams, signals that were pending during the freeze may have been lost: SIGHUP to process 7": exitIncomplete,
		"signals that waited while it stood still may not have arrived: SIGHUP to process 7":                                     exitIncomplete,

		"lost on the way: a file": exitIncomplete,
	} {
		r := migrate.Record{State: migrate.StateDone, Target: migrate.OutcomeRunning, Reason: reason}.Report()
		d := migrate.Drain{State: migrate.DrainDone, SafeToReboot: true, Findings: []migrate.TreeFindings{{Incomplete: r.Incomplete}}}
		var text strings.Builder
		summarize(&text, r)
		r.Incomplete = false // as from an earlier coordinator
		if code(outcome(r)) != want || code(drainOutcome(d)) != want || strings.HasPrefix(text.String(), "Moved") != (want == exitDone) {
			t.Errorf("%q: move: %v, drain: %v, want exit code %d\n%s", reason, outcome(r), drainOutcome(d), want, &text)
		}

		var stdout, stderr strings.Builder
		cmd := new(cobra.Command)
		cmd.SetOut(&stdout)
		cmd.SetErr(&stderr)
		r.PID = 7
		if err := new(settings).finishRestore(cmd, r); code(err) != want || stdout.String() != "7\n" || strings.HasPrefix(stderr.String(), "Restored") != (want == exitDone) {
			t.Errorf("%q: restore: %v, want exit code %d\n%s%s", reason, err, want, &stdout, &stderr)
		}
	}
}
