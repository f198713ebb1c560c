package session

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
)

// A destination can be fenced after it has thawed the process. It then gets no more commands, so it has to ask.
// Its copy may hold work that clients saw acknowledged, so the agent raises an alarm and leaves the copy to the operator.

// watchForFence runs from the thaw until the migration has ended without a fence, or the copy has exited.
func (s *session) watchForFence() {
	t := s.table
	if len(s.state().Cgroups) == 0 {
		return
	}
	for pause := t.Timing.RetryMax; !s.state().Fenced; {
		if wait.Sleep(t.Alive, pause); t.Alive.Err() != nil || s.dropped.isSet() {
			return
		}
		switch resp, err := t.askDecision(t.Alive, s.state()); {
		case err != nil:
			pause = t.Timing.RetryMax
		case resp.GetKnown() && !migrate.State(resp.GetState()).Final():
			pause = min(2*pause, 8*t.Timing.RetryMax) // the migration may wait for its source for days
		case resp.GetFenced():
			s.note(func(e *entry) { e.Fenced = true })
		default:
			if !resp.GetKnown() {
				s.log.Warn("the coordinators no longer know this migration; if this host was fenced, check that only one copy of the process runs")
			}
			s.note(func(e *entry) { e.Cgroups = nil })
			return
		}
	}
	s.alarm()
}

// alarm reports the copy of a fenced host for as long as it runs.
func (s *session) alarm() {
	t, e := s.table, s.state()
	if fetcher, ok := s.fetcher(); ok { // the source has dropped any page that is still missing
		if err := fetcher.AbandonMemory(e.Migration, errors.New("this host was fenced")); err != nil {
			s.log.Error("failed to end post-copy", logline.KeyError, err)
		}
	}
	s.log.Warn("this host was fenced after it ran the process")
	for alarmed, seen := false, time.Now(); t.Alive.Err() == nil && !s.dropped.isSet(); wait.Sleep(t.Alive, t.Timing.RetryMax) {
		runs := e.mayRun()
		switch {
		case runs && !alarmed:
			s.log.Error("ALARM: this host was fenced but still runs its copy of the process; stop that copy", "source", e.Peer, "cgroups", e.Cgroups)
		case alarmed && !runs:
			s.log.Info("the copy on this fenced host has exited")
		}
		if runs != alarmed {
			alarmed = runs
			s.alarmed.Store(runs)
			t.publishFencedCopies()
		}
		if runs {
			seen = time.Now()
		} else if time.Since(seen) > restartWindow {
			s.forgetIfExited()
		}
	}
}

// restartWindow is how long empty cgroups are watched, because systemd or a runtime may restart the copy in them.
const restartWindow = 10 * time.Minute

// mayRun reports false if the copy's cgroups are known to be empty.
func (e *entry) mayRun() bool {
	return slices.ContainsFunc(e.Cgroups, func(dir string) bool {
		populated, err := freezer.At(dir).Populated()
		return populated || err != nil
	})
}

// forgetIfExited stops watching a fenced copy that no longer runs.
func (s *session) forgetIfExited() {
	if e := s.state(); !e.Fenced || e.mayRun() {
		return
	}
	if err := s.forget(); err != nil {
		s.log.Error("failed to remove a journal entry", logline.KeyError, err)
	}
	s.table.publishFencedCopies()
}

// note changes the entry even if the journal cannot be written. A restarted agent then asks again.
func (s *session) note(change func(*entry)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.updateLocked(change); err != nil {
		s.log.Warn("failed to record the end of the migration in the journal", logline.KeyError, err)
		change(&s.entry)
	}
}

func (t *Table) publishFencedCopies() {
	if t.SetFencedCopies == nil {
		return
	}
	t.publishMu.Lock()
	defer t.publishMu.Unlock()
	var migrations []string
	for _, s := range t.all() {
		if s.alarmed.Load() {
			migrations = append(migrations, strings.TrimSuffix(s.state().Migration, migrate.LocalTargetSuffix))
		}
	}
	t.SetFencedCopies(migrations)
}
