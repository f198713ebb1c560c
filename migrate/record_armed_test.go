package migrate

import (
	"errors"
	"testing"
)

func TestArmedRecord(t *testing.T) {
	abort, commit := Decided{Decision: DecisionAbort, Reason: "first"}, Decided{Decision: DecisionCommit, Prepared: 1, Promised: 1}
	for _, c := range []struct {
		name   string
		events []Event
		state  State
		reason string
		err    error // of the last event
	}{
		{"an abort waits", []Event{abort}, StatePrecopy, "", nil},
		{"the first abort counts", []Event{abort, Decided{Decision: DecisionAbort, Reason: "second"}, Disarmed{}}, StateAborted, "first", nil},
		{"a commit overtakes it", []Event{abort, commit, Disarmed{}}, StateCommitted, "", nil},
		{"a commit is too late", []Event{abort, Disarmed{}, commit}, StateAborted, "first", nil},
		{"the destination is fenced", []Event{abort, Fenced{By: "me"}}, StateAborted, "first, b was fenced by me; it may have run the process, and any work done there is rolled back", nil},
		{"fencing the source proves nothing", []Event{abort, Fenced{Source: true}}, StatePrecopy, "", ErrOutOfPlace},
		{"nothing was revoked", []Event{Disarmed{}}, StatePrecopy, "", ErrOutOfPlace},
		{"another epoch", []Event{Armed{Epoch: 2}}, StatePrecopy, "", ErrOutOfPlace},
	} {
		var r Record
		var err error
		for _, e := range append([]Event{Created{ID: "m", From: "a", To: "b"}, PreflightDone{Epoch: 1}, Armed{Epoch: 1}}, c.events...) {
			if err != nil {
				t.Fatalf("%s: %v", c.name, err)
			}
			r, _, err = r.Apply(e)
		}
		if r.State != c.state || r.Reason != c.reason || !errors.Is(err, c.err) {
			t.Errorf("%s: %s (%s), %v; want %s (%s), %v", c.name, r.State, r.Reason, err, c.state, c.reason, c.err)
		}
	}
}
