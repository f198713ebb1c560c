package main

import (
	"errors"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
)

func TestDrainThatLosesAProcessFails(t *testing.T) {
	d := migrate.Drain{Host: "host-a", State: migrate.DrainDone, SafeToReboot: true, Trees: []migrate.DrainedTree{
		{PID: 10, State: migrate.TreeMoved},
		{PID: 20, State: migrate.TreeMoved, Why: "the destination failed"},
	}}
	if got, want := tally(d), "1 moved, 1 lost"; got != want {
		t.Errorf("tally is %q, want %q", got, want)
	}
	if exit, ok := errors.AsType[*exitError](drainOutcome(d)); !ok || exit.code != exitLost {
		t.Errorf("outcome is %v, want exit code %d", drainOutcome(d), exitLost)
	}
}
