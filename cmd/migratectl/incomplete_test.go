package main

import (
	"errors"
	"strings"
	"testing"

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
		"lost on the way: a file":           exitIncomplete,
	} {
		r := migrate.Record{State: migrate.StateDone, Target: migrate.OutcomeRunning, Reason: reason}.Report()
		d := migrate.Drain{State: migrate.DrainDone, SafeToReboot: true, Findings: []migrate.TreeFindings{{Incomplete: r.Incomplete}}}
		var text strings.Builder
		summarize(&text, r)
		r.Incomplete = false // as from an earlier coordinator
		if code(outcome(r)) != want || code(drainOutcome(d)) != want || strings.HasPrefix(text.String(), "Moved") != (want == exitDone) {
			t.Errorf("%q: move: %v, drain: %v, want exit code %d\n%s", reason, outcome(r), drainOutcome(d), want, &text)
		}
	}
}
