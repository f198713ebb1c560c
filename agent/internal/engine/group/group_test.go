package group

import (
	"context"
	"encoding/json"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
)

func TestBarrierActsOnceForAll(t *testing.T) {
	b, failure := newBarrier(3), errors.New("refused")
	var calls atomic.Int64
	_ = all(3, func(i int) error {
		if err := b.wait(t.Context(), "promise", i, func() error { calls.Add(1); return failure }); !errors.Is(err, failure) {
			t.Errorf("member %d: %v", i, err)
		}
		return nil
	})
	if calls.Load() != 1 {
		t.Errorf("%d calls", calls.Load())
	}
}

func TestFailedMemberPreventsThePromise(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, result := newBarrier(2), make(chan error)
		promise := func() error { t.Error("promised"); return nil }
		go func() { result <- b.wait(t.Context(), "promise", 0, promise) }()
		synctest.Wait()
		b.fail(context.Canceled)
		if first, late := <-result, b.wait(t.Context(), "promise", 1, promise); first == nil || late == nil {
			t.Errorf("got %v and %v", first, late)
		}
	})
}

func TestRetryEndsOnlyThatAttempt(t *testing.T) {
	o := NewOutgoing(2, nil)
	_ = all(2, func(i int) error {
		first := source.Meeting{Try: 1, Stage: []source.Stage{source.StageStopped, source.StageRetry}[i]}
		again, err1 := o.Meet(t.Context(), i, first)
		third, err2 := o.Meet(t.Context(), i, source.Meeting{Try: 2, Stage: source.StageStopped})
		if err := errors.Join(err1, err2); err != nil || !again || third {
			t.Errorf("member %d: %v, %v, %v", i, again, third, err)
		}
		return nil
	})
}

// The plan is a stored format.
func TestJournal(t *testing.T) {
	var stored json.RawMessage
	save := func(plan json.RawMessage) error { stored = plan; return nil }
	if err := Savers(make([]json.RawMessage, 2), save)[1]([]byte(`{"b":1}`)); err != nil || string(stored) != `{"group":[null,{"b":1}]}` {
		t.Fatalf("%s, %v", stored, err)
	}
	recovered := Plans(stored)
	if err := Savers(recovered, save)[0]([]byte(`{"a":2}`)); err != nil || recovered[0] != nil || string(stored) != `{"group":[{"a":2},{"b":1}]}` {
		t.Errorf("%s, %v", stored, err)
	}
	if plans := Plans([]byte(`{"managed":{}}`)); plans != nil {
		t.Errorf("a lone container has the plans %s", plans)
	}
}

func TestSumMeasured(t *testing.T) {
	got := sumMeasured([]migrate.Measured{
		{Bytes: 1, DowntimeMS: 5, Rounds: []migrate.Round{{Pages: 1, MS: 3}, {N: 1, Pages: 2, Frozen: true}}},
		{Bytes: 2, DowntimeMS: 7, Rounds: []migrate.Round{{Pages: 10, MS: 2}, {N: 1, Pages: 20}, {N: 2, Pages: 30, Frozen: true}}},
	})
	want := migrate.Measured{Bytes: 3, DowntimeMS: 7, Rounds: []migrate.Round{{Pages: 11, MS: 3}, {N: 1, Pages: 20}, {N: 2, Pages: 32, Frozen: true}}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestSumCountsAllProcesses(t *testing.T) {
	got := sumMeasured([]migrate.Measured{
		{DowntimeMS: 5, PhasesMS: map[string]float64{migrate.PhaseDump: 1, migrate.KeyProven: 2, migrate.KeyDumped: 1}},
		{DowntimeMS: 7, PhasesMS: map[string]float64{migrate.PhaseDump: 3, migrate.KeyProven: 4, migrate.KeyDumped: 0}},
	})
	if diff := cmp.Diff(map[string]float64{migrate.PhaseDump: 3, migrate.KeyProven: 6, migrate.KeyDumped: 1}, got.PhasesMS); diff != "" {
		t.Error(diff)
	}
}

type fencedMember struct {
	engine.Incoming
	thawed, released bool
}

func (m *fencedMember) Release(context.Context) error {
	if m.released = !m.thawed; m.thawed {
		return engine.ErrThawed
	}
	return nil
}

func (m *fencedMember) Commit(context.Context, func()) (engine.Ran, error) {
	if !m.thawed {
		return engine.Ran{}, errors.New("a fenced host has thawed a container")
	}
	return engine.Ran{Cgroups: []string{"running"}}, nil
}

func TestFenceBetweenTwoThaws(t *testing.T) {
	first, last := new(fencedMember), new(fencedMember)
	g := &Incoming{Members: []engine.Incoming{first, &fencedMember{thawed: true}, last}, Names: []string{"a", "b", "c"}, Order: []int{0, 1, 2}}
	if err := g.Release(t.Context()); !errors.Is(err, engine.ErrThawed) || !first.released || !last.released {
		t.Fatalf("Release returns %v, and leaves %+v and %+v", err, first, last)
	}
	if ran, err := g.Commit(t.Context(), func() {}); err != nil || ran.NeverRan || len(ran.Cgroups) != 1 {
		t.Errorf("Commit returns %+v, %v", ran, err)
	}
}
