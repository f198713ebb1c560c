package migrate

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestModeOfPolicies(t *testing.T) {
	for _, test := range []struct{ requested, policy, want Mode }{
		{"", "", ""},
		{"", ModeHybrid, ModeHybrid},
		{ModePreCopy, ModeHybrid, ModePreCopy},
		{ModePostCopy, ModeHybrid, ModePostCopy},
		{ModePostCopy, ModePreCopy, ModePreCopy},
	} {
		if got := (Policy{Mode: test.policy}).Bound(Options{Mode: test.requested}).Mode; got != test.want {
			t.Errorf("mode %q under a policy of %q is %q, want %q", test.requested, test.policy, got, test.want)
		}
	}
	if got := (Policy{AutoConverge: true, MaxThrottle: 80}).Bound(Options{MaxThrottle: 95}); !got.AutoConverge || got.MaxThrottle != 80 {
		t.Errorf("bounded options are %+v", got)
	}
	for _, o := range []Options{{Mode: "lazy"}, {MaxThrottle: 100}, {MaxThrottle: -1}} {
		if o.Validate() == nil || (Policy{Name: "p", Mode: o.Mode, MaxThrottle: o.MaxThrottle}).Validate() == nil {
			t.Errorf("%+v is accepted", o)
		}
	}
}

func TestMissedDowntime(t *testing.T) {
	r := Record{State: StateDone, Measured: Measured{DowntimeMS: 706, Rounds: []Round{{MS: 680, Frozen: true}}}}
	for _, want := range []string{"706ms", "--max-downtime 50ms", "--auto-converge", "--mode hybrid"} {
		if advice := r.Report().Advice; !strings.Contains(advice, want) {
			t.Errorf("%q lacks %q", advice, want)
		}
	}
	r.Options.MaxDowntime = time.Second
	if advice := r.Report().Advice; advice != "" {
		t.Errorf("a migration within its target has the advice %q", advice)
	}
}

func TestEndsOfPostCopy(t *testing.T) {
	arrived := SourceSettled{Outcome: OutcomeDisposed, PostCopy: Round{Pages: 2, Bytes: 8192, MS: 3}}
	lost := SourceSettled{Outcome: OutcomeDisposed, ProcessLost: true, Lost: "2 pages never arrived"}
	for name, test := range map[string]struct {
		events []Event
		want   State
	}{
		"arrived":                      {[]Event{arrived}, StateDone},
		"lost":                         {[]Event{lost}, StateLost},
		"source fenced":                {[]Event{Fenced{Source: true}}, StateCommitted},
		"source fenced after the last": {[]Event{Fenced{Source: true}, arrived}, StateDone},
		"source fenced before it":      {[]Event{Fenced{Source: true}, lost}, StateLost},
		"destination fenced":           {[]Event{Fenced{}, arrived}, StateLost},
		"both fenced":                  {[]Event{Fenced{}, Fenced{Source: true}}, StateLost},
	} {
		r := Record{ID: "m", From: "a", To: "b", State: StateCommitted, Target: OutcomeRunning, Options: Options{Mode: ModeHybrid}}
		if report := r.Report(); !strings.Contains(report.Reason, "is lost if a is lost") || !slices.Equal(report.Awaits, []string{"a", "b"}) {
			t.Fatalf("the report in post-copy is %+v", report)
		}
		for _, e := range test.events {
			var err error
			if r, _, err = r.Apply(e); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		if r.State != test.want || r.Decision() != DecisionCommit || r.Settled() != test.want.Final() {
			t.Errorf("%s: the record is %+v, want %s", name, r, test.want)
		}
	}
}
