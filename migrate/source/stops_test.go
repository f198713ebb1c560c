package source

import (
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

func inspectWith(t *testing.T, h *Host, pid int, o migrate.Options) []migrate.Finding {
	t.Helper()
	in, err := h.Inspect(t.Context(), Config{Migration: "inspection", PID: pid, Options: o, Save: func(Plan) error { return nil }})
	if err != nil {
		t.Fatal(err)
	}
	return in.Blockers
}

// A migration accounts for the stop of its preflight, and for the one that starts dirty tracking.
func TestStopsBeforeTheFreezeAreCounted(t *testing.T) {
	h := newHost(t)
	v := startVictim(t, "idle")
	inspectWith(t, h, v.pid, migrate.Options{})
	m := start(t, h, v.pid, migrate.Options{Rehearse: true})
	if err := m.Run(t.Context(), newReplica().connect(t), &recorder{}); err != nil {
		t.Fatal(err)
	}
	resumed, err := m.Resume(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	preflight, got := milliseconds(m.stops.preflight), resumed.PhasesMS
	if preflight <= 0 || got[migrate.KeyEarlierStops] <= preflight || got[migrate.KeyEarlierStops] < got[migrate.KeyLongestEarlierStop] || got[migrate.KeyLongestEarlierStop] <= 0 || got[migrate.KeyEstimate] <= 0 {
		t.Errorf("preflight stopped it for %v ms, and the migration reports %v", preflight, got)
	}
	v.finish()
}

// The stop of a strict migration's preflight honours the limit, too.
func TestStrictInPreflight(t *testing.T) {
	h := newHost(t)
	v := startVictim(t, "idle")
	was := look(t, h, v.pid)
	found := inspectWith(t, h, v.pid, migrate.Options{Strict: true, MaxDowntime: time.Microsecond})
	if len(found) != 1 || found[0].Code != migrate.CodeDowntimeLimit || strings.Contains(found[0].Detail, "frozen for 0s") {
		t.Errorf("the inspection finds %v", found)
	}
	was.untouched(t, h, v.pid)
	v.finish()
}
