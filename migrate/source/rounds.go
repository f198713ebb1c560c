package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/uring"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
)

// awaitFreeze makes rounds until it is time to freeze and waits for permission, if that is needed. It returns the number of the next round.
// The rounds that copy what the process writes during the wait count towards the limit, so the wait begins while some are left.
func (m *Migration) awaitFreeze(ctx context.Context, heard *replies, events Events) (uint32, error) {
	if m.config.AwaitFreeze == nil {
		return 0, nil
	}
	if err := m.flush(ctx, flushPatience); err != nil {
		return 0, errors.Join(m.checkTree(), err)
	}
	m.converge.willWait = true
	n, err := m.precopy(ctx, heard, events, 0)
	if m.converge.willWait = false; err != nil {
		return n, err
	}
	began := time.Now()
	m.gauges.mu.Lock()
	estimate := m.estimateLocked(began)
	m.gauges.mu.Unlock()
	err = m.tree.throttle.await(func() error { return m.config.AwaitFreeze(ctx, estimate) })
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	m.gauges.pace.Waited(time.Since(began))
	m.converge.exhausted = m.gauges.pace.Left() <= 0
	return n, err
}

// precopy makes rounds, the first of them numbered n, until it is time to
// freeze, and returns the number of the next one.
func (m *Migration) precopy(ctx context.Context, heard *replies, events Events, n uint32) (uint32, error) {
	stopTelling := m.tellProgress(events)
	defer stopTelling()
	m.mayAsk(ctx, heard)
	if m.converge.exhausted {
		m.converge.exhausted = false // a freeze that has to be repeated is preceded by a round
		return n, m.tree.follow()
	}
	for !m.mustWait() {
		if err := m.meetSeeded(ctx, n, false); err != nil {
			return n, err
		}
		if err := m.round(ctx, heard, n); err != nil {
			return n, err
		}
		if err := m.meetSeeded(ctx, n, true); err != nil {
			return n, err
		}
		n++
		m.gauges.mu.Lock()
		now := time.Now()
		verdict, why := m.gauges.pace.Next(now)
		left := m.estimateLocked(now)
		m.gauges.mu.Unlock()
		if verdict = m.reconsider(verdict); verdict != precopy.Continue {
			if err := m.tree.follow(); err != nil {
				return n, err
			}
			another, err := m.carryYoung()
			if err == nil && !another {
				another, err = m.sendEarly(ctx, heard, n-1)
			}
			if err != nil {
				return n, err
			}
			if another {
				continue
			}
		}
		switch {
		case verdict == precopy.Freeze:
			return n, nil
		case verdict == precopy.Futile && m.config.Options.Strict:
			return n, fmt.Errorf("%w: %s; the estimated downtime is %v, and the limit is %v; try --auto-converge or --mode hybrid, or raise --max-downtime or omit --strict", ErrDowntime, why, left.Round(time.Millisecond), m.config.Options.MaxDowntime)
		case verdict == precopy.Futile:
			return n, nil
		}
	}
	return n, nil
}

// mustWait reports whether the remaining rounds are reserved for after the wait in awaitFreeze.
func (m *Migration) mustWait() bool {
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	return m.converge.willWait && m.gauges.pace.AtReserve()
}

// carryYoung reports whether there is to be another round for the processes that the destination does not know yet: for those
// that were there from the beginning, or if the others have much memory.
func (m *Migration) carryYoung() (bool, error) {
	var young uint64
	for _, p := range m.processes {
		if !p.Young() {
			continue
		}
		if p.Early && !p.HasEnded() {
			return true, nil
		}
		status, err := procfs.Process{PID: p.PID}.Status()
		if err != nil && !tracee.Gone(err) {
			return false, err
		}
		own := status.AnonBytes + status.SwapBytes
		if p.Forked && m.carry(own) { // which takes longer to find out
			rollup, err := procfs.Process{PID: p.PID}.Rollup()
			if err != nil && !tracee.Gone(err) {
				return false, err
			}
			own = rollup.Own + (own-min(own, rollup.Own))/comparing
		}
		young += own
	}
	return m.carry(young), nil
}

// comparing memory with the parent's takes this part of the time that sending it does, in the freeze, too.
const comparing = 50

func (m *Migration) carry(bytes uint64) bool {
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	return m.gauges.pace.Carry(bytes)
}

// sendEarly sends connections that are likely to be the same at the freeze, once, after round n. If there are
// any, to make them takes a moment in which the process writes.
func (m *Migration) sendEarly(ctx context.Context, heard *replies, n uint32) (some bool, err error) {
	if m.early {
		return false, nil
	}
	m.early = true
	m.gauges.mu.Lock()
	m.dump.IdleAfter = idleAfter(m.gauges.connections, time.Since(m.gauges.inspected))
	m.gauges.mu.Unlock()
	if !lifecycle.WantsPrestage(m.dump, m.pids()) {
		return false, nil
	}
	var early *image.Early
	if err = m.tree.awaitEnded(ctx); err == nil {
		m.tree.prepareThaw()
		err = m.tree.standingBy(ctx, m.tree.stopForDump, func() (err error) {
			early, err = lifecycle.DumpPrestage(m.dump, m.pids())
			return err
		})
	}
	if errors.Is(err, kind.ErrTryAgain) { // then they are read in the freeze
		return false, nil
	}
	if err != nil || len(early.Connections)+len(early.Rings) == 0 {
		return false, errors.Join(err, m.checkTree())
	}
	m.notePrestaged(early)
	payload, err := early.Encode()
	if err != nil {
		return false, fmt.Errorf("encoding connections: %w", err)
	}
	if err := m.stream.sender.Message(ctx, wire.KindEarly, payload); err != nil {
		return false, err
	}
	return true, m.stream.awaitPlaced(ctx, heard, n)
}

// round carries what has changed while the process runs.
func (m *Migration) round(ctx context.Context, heard *replies, n uint32) error {
	if err := m.beforeRound(ctx); err != nil {
		return err
	}
	if err := m.tree.track(ctx); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	s, err := m.surveyRunning(ctx, n)
	if err != nil {
		return err
	}
	if err := m.blocked(); err != nil {
		return err
	}
	m.openLanes(ctx, s)
	m.tree.expectThaw(ctx)
	start := time.Now()
	if err := m.sendLayout(ctx, s, false); err != nil {
		return err
	}
	stats, err := m.sendPages(ctx, s, n, false)
	if err != nil {
		return err
	}
	if err := m.stream.awaitPlaced(ctx, heard, n); err != nil {
		return err
	}
	took := time.Since(start)
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	m.gauges.pace.Sent(stats.Bytes, max(took-m.stream.trip, 0))
	m.noteRoundLocked(stats, took, false)
	return nil
}

// surveyRunning looks at the running tree. A tracker that cannot look at a
// moving target has it stopped for that.
func (m *Migration) surveyRunning(ctx context.Context, n uint32) (*precopy.Survey, error) {
	m.tree.lives = m.tree.countLives()
	layout, err := m.look(ctx, n)
	if err != nil {
		return nil, err
	}
	for i := range layout.Processes {
		state := &layout.Processes[i]
		// Shared memory with nothing behind it was unmapped while it was looked at.
		state.Mappings = slices.DeleteFunc(state.Mappings, func(mapping image.Mapping) bool {
			return mapping.Shared && mapping.Backing == image.BackingAnonymous
		})
	}
	m.noteSuspects()
	at := time.Now()
	collect := func() error {
		uring.NotePinned(m.dump, m.pids())
		defer uring.NotePinned(m.dump, m.pids())
		return m.memory.Collect(ctx, m.processes, layout, false)
	}
	written := func() error {
		return errors.Join(mm.AwaitRequests(ctx, m.dump, m.pids()), uring.AwaitRequests(ctx, m.dump, m.processes.Targets()), m.blocked())
	}
	if m.processes[0].Tracker.NeedsStop() {
		err = m.tree.standing(ctx, func() error { return errors.Join(written(), collect()) })
	} else if err = collect(); err == nil && file.ReadsDirectly(m.pids()) {
		// What devices were told to write before the look is there when all have stood still for a moment: what they are told after
		// it counts as written.
		err = m.tree.standing(ctx, written)
	}
	var s *precopy.Survey
	if err == nil {
		s, err = m.survey(ctx, layout, false)
	}
	if err == nil {
		err = m.scanDatabases(s)
	}
	if err != nil {
		return nil, errors.Join(m.checkTree(), err)
	}
	if slices.ContainsFunc(m.processes, (*tracee.Process).Young) {
		m.tree.unseen++ // what it writes to shared memory, and unmaps before it is tracked
	}
	m.schedule(s, n, at)
	return s, nil
}

// survey lists the memory and file pages that a round has to transfer.
func (m *Migration) survey(ctx context.Context, layout *image.Layout, final bool) (*precopy.Survey, error) {
	s, err := m.memory.Survey(ctx, m.processes, layout, file.Objects(m.dump), m.tree.lives, final)
	if err != nil {
		return nil, err
	}
	return s, m.surveyFiles(ctx, s, final)
}

// look reads the layout of the tree as it is. Who ends just now, or executes a program, is left out.
func (m *Migration) look(ctx context.Context, n uint32) (*image.Layout, error) {
	if err := m.tree.follow(); err != nil {
		return nil, err
	}
	var tracked, young []int
	for _, p := range m.processes {
		if p.Untracked() || p.Shares.Memory() && slices.Contains(young, p.Parent) { // who needs no tracker comes with his parent
			young = append(young, p.PID)
		} else {
			tracked = append(tracked, p.PID)
		}
	}
	layout, err := lifecycle.Layout(ctx, m.dump, int(n), tracked, young)
	if err != nil {
		return nil, errors.Join(m.checkTree(), err)
	}
	if err := m.checkTree(); err != nil {
		return nil, err
	}
	members, err := m.tree.group.Processes()
	if err != nil {
		return nil, err
	}
	// The shell of who came before the leader of his session would keep that one's id taken.
	tooEarly := func(p *tracee.Process) bool {
		return p.Descendant && p.Layout == nil && p.Stopped == nil && p.Session != p.PID && slices.Contains(members, p.Session) &&
			!slices.ContainsFunc(layout.Processes, func(s image.ProcessState) bool { return s.PID == p.Session })
	}
	left := func(p *tracee.Process) bool {
		state := p.State(layout)
		return tooEarly(p) || slices.Contains(tracked, p.PID) && (state == nil || state.PPID != p.Parent || state.Shares != p.Shares)
	}
	if slices.ContainsFunc(m.processes, left) {
		m.tree.drop(left)
		layout.Processes = slices.DeleteFunc(layout.Processes, func(s image.ProcessState) bool { return !slices.Contains(m.pids(), s.PID) })
		err = m.tree.replan()
	}
	for _, p := range m.processes {
		if state := p.State(layout); state != nil && precopy.Waits(m.processes, p) {
			state.Postpone()
		}
	}
	return layout, err
}

func (m *Migration) sendLayout(ctx context.Context, s *precopy.Survey, last bool) error {
	s.Layout.Container = m.isContainer()
	message, layout, err := m.stream.encodeLayout(s.Layout.Renumbered(ns.Own(m.dump)), last)
	if err != nil {
		return fmt.Errorf("encoding the layout: %w", err)
	}
	return m.stream.sender.Message(ctx, message, layout)
}

// sendPages sends a survey's pages, after its layout.
func (m *Migration) sendPages(ctx context.Context, s *precopy.Survey, n uint32, last bool) (pageserver.RoundStats, error) {
	stream := m.stream.numberRound()
	m.gauges.mu.Lock()
	m.gauges.round, m.gauges.stream, m.gauges.pages = n, stream, s.Pages()
	m.gauges.mu.Unlock()
	stats, err := m.stream.sendRound(ctx, pageserver.RoundSpec{
		N: stream, Runs: slices.Values(s.Runs), Drops: slices.Values(s.Drops), Urgent: last, Rewritten: n > 0 && !last,
	}, s.Pages())
	stats.N = n
	return stats, err
}
