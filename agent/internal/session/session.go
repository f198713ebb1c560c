package session

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
)

const keyPhase = "phase"

// A latch is a channel that is closed at most once.
type latch struct {
	done chan struct{}
	set  func()
}

func (l latch) isSet() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// A session is the state that both sides have in common. See outgoing and incoming for the rest.
type session struct {
	table     *Table
	log       *slog.Logger
	recovered bool // an earlier agent began it, so it asks for the decision before it reports

	mayFreeze    latch // the coordinator has run the hooks before the freeze
	aborted      latch
	committed    latch
	promised     latch // the destination has taken the promise
	announced    latch // clients may be directed to the destination
	mayDispose   latch // the process runs on the destination
	postCopyOver latch // the destination needs no more pages
	over         latch
	dropped      latch // it is no longer in the journal

	alarmed atomic.Bool // this host runs the process although it was fenced

	mu        sync.Mutex
	entry     entry
	decision  migrate.Decision
	index     uint64 // the Raft index of the service addresses that came with the decision
	trouble   error  // the last failure to carry the decision out
	outbox    outbox
	pages     *pageStream // nil before the source connects, and for a checkpoint
	resumeKey []byte      // authenticates connections after the first
	armed     bool
	direct    net.Conn // carries the promise; nil unless the migration is armed

	// The remaining fields are the destination's.
	token       []byte // authenticates the first connection
	connections chan net.Conn
	reserved    latch // the next two fields are set
	reservation Reservation
	failed      error
}

// newSession does not write the entry to the journal.
func (t *Table) newSession(e entry) *session {
	pid := 0
	if len(e.PIDs) > 0 {
		pid = e.PIDs[0]
	}
	s := &session{
		table: t, entry: e, connections: make(chan net.Conn, 1), outbox: outbox{interrupt: func() {}, wake: make(chan struct{}, 1)},
		log: t.Log.With(logline.KeyMigration, e.Migration, logline.KeyEpoch, e.Epoch, logline.KeySide, string(e.Side), "pid", pid),
	}
	for _, l := range []*latch{&s.mayFreeze, &s.aborted, &s.committed, &s.promised, &s.announced, &s.mayDispose, &s.postCopyOver, &s.over, &s.dropped, &s.reserved} {
		l.done = make(chan struct{})
		l.set = sync.OnceFunc(func() { close(l.done) })
	}
	return s
}

// state returns a copy of the entry.
func (s *session) state() entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entry
}

func (s *session) addressesIndex() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.index
}

// checkEpoch rejects a command for an earlier attempt.
func (s *session) checkEpoch(epoch uint64) error {
	if e := s.state(); epoch < e.Epoch {
		return status.Errorf(codes.FailedPrecondition, "epoch %d of migration %s is older than %d", epoch, e.Migration, e.Epoch)
	}
	return nil
}

// update changes the entry and journals it. After an error the entry is unchanged.
func (s *session) update(change func(*entry)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.updateLocked(change)
}

func (s *session) updateLocked(change func(*entry)) error {
	next := s.entry
	change(&next)
	if !s.dropped.isSet() {
		if err := next.write(s.table.journal); err != nil {
			return err
		}
	}
	s.entry = next
	return nil
}

// savePlan is the engine's Save.
func (s *session) savePlan(plan json.RawMessage) error {
	return s.update(func(e *entry) { e.Plan = slices.Clone(plan) })
}

// recoverEngine sets the engine's handle of a recovered session, unless it is set. A session without a plan had changed nothing.
func recoverEngine[T comparable](ctx context.Context, s *session, handle *T, from func(context.Context, json.RawMessage, func(json.RawMessage) error) (T, error)) error {
	var unset T
	plan := s.state().Plan
	if *handle != unset || !s.recovered || plan == nil {
		return nil
	}
	recovered, err := from(ctx, plan, s.savePlan)
	if err == nil {
		*handle = recovered
		s.table.hold(holdRecovered)
	}
	return err
}

// decide records a decision. A COMMIT can still become an ABORT if the destination never ran the process; an ABORT is final.
func (s *session) decide(d migrate.Decision, reason string, index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.decideLocked(d, reason, index)
}

func (s *session) decideLocked(d migrate.Decision, reason string, index uint64) {
	s.index = max(s.index, index)
	if d == migrate.DecisionNone || d == s.decision || s.decision == migrate.DecisionAbort {
		return
	}
	s.decision = d
	s.outbox.interrupt()
	s.log.Info("decision", "decision", string(d), logline.KeyReason, reason, keyPhase, string(s.entry.Phase))
	if d == migrate.DecisionAbort {
		s.aborted.set()
	} else {
		s.committed.set()
	}
}

// supersede aborts and forgets the session for a newer attempt, unless it has progressed too far.
func (s *session) supersede(ctx context.Context) (err error) {
	s.mu.Lock()
	switch e := s.entry; {
	case e.Phase == phasePromised, e.Phase == phasePrepared:
		err = status.Errorf(codes.FailedPrecondition, "migration %s is %s in epoch %d and must wait for the coordinator's decision", e.Migration, e.Phase, e.Epoch)
	case e.endedAfterCommit():
		// No attempt follows a COMMIT, and the coordinator may not know its outcome yet.
		err = status.Errorf(codes.FailedPrecondition, "migration %s was already committed in epoch %d", e.Migration, e.Epoch)
	default:
		s.decideLocked(migrate.DecisionAbort, "superseded by a newer attempt", 0)
	}
	s.mu.Unlock()
	if err == nil {
		err = s.await(ctx)
	}
	if err != nil {
		return err
	}
	return convert.Status(codes.Internal, s.forget())
}

// allowDisposal lets the source kill its frozen copy.
func (s *session) allowDisposal(index uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch e := &s.entry; {
	case e.Phase == phaseOver && e.Outcome == migrate.OutcomeDisposed:
		return nil
	case e.Side != migrate.SideSource || e.Phase != phasePromised || s.decision == migrate.DecisionAbort:
		return status.Errorf(codes.FailedPrecondition, "cannot terminate the frozen copy: the %s is %s %s", e.Side, e.Phase, e.Outcome)
	}
	s.decideLocked(migrate.DecisionCommit, "", index)
	s.mayDispose.set()
	return nil
}

// finish journals the outcome, and reports it unless the coordinator has decided already.
func (s *session) finish(outcome func(*entry)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change := func(e *entry) {
		e.Phase, e.Plan = phaseOver, nil
		e.Acknowledged = e.Standalone || s.decision != migrate.DecisionNone
		outcome(e)
	}
	if err := s.updateLocked(change); err != nil { // a restarted agent repeats the undo, which changes nothing
		s.log.Error("failed to record the outcome in the journal", logline.KeyError, err)
		change(&s.entry)
	}
	s.trouble = nil
	s.log.Info("over", logline.KeyOutcome, string(s.entry.Outcome), logline.KeyReason, s.entry.Reason, "downtime_ms", s.entry.DowntimeMS)
	s.over.set()
	if s.entry.Acknowledged {
		return
	}
	s.reportLocked(endedEvent(&s.entry))
	if s.entry.HoldsPromise { // the source's report has the measurements
		s.outbox.notBefore = time.Now().Add(s.table.Timing.Report)
	} else if s.entry.Side == migrate.SideTarget {
		s.outbox.notBefore = time.Now().Add(s.table.Timing.Yield)
	}
}

// forget removes a finished session from the table and the journal. It may be repeated.
func (s *session) forget() error {
	t, id := s.table, s.state().Migration
	if fetcher, ok := s.fetcher(); ok && t.lookup(id) == s {
		if err := fetcher.ForgetMemory(id); err != nil {
			return err
		}
	}
	if err := s.closeDetour(); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.sessions[id] != s {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := t.journal.Remove(s.entry.file()); err != nil {
		return err
	}
	s.dropped.set()
	delete(t.sessions, id)
	return nil
}

// forgetIfOver is for a session that no coordinator will ask for. It does nothing if the agent has stopped before the session,
// or while watchForFence needs the session.
func (s *session) forgetIfOver() {
	if e := s.state(); e.Phase != phaseOver || len(e.Cgroups) > 0 {
		return
	}
	if err := s.forget(); err != nil {
		s.log.Error("failed to remove a journal entry", logline.KeyError, err)
	}
}

// retry calls step until it succeeds. It reports false if the agent is killed first, or if giveUp is closed between two attempts.
func (s *session) retry(what string, giveUp <-chan struct{}, step func(context.Context) error) bool {
	t := s.table
	for n := 0; ; n++ {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Alive), t.Timing.Undo) // a step that has begun runs to its end
		err := step(ctx)
		cancel()
		if killed := t.Alive.Err() != nil; killed || err == nil {
			return !killed
		}
		s.mu.Lock()
		s.trouble = fmt.Errorf("%s: %w", what, err)
		s.mu.Unlock()
		s.log.Error("operation failed; retrying", "what", what, logline.KeyError, err)
		select {
		case <-time.After(t.Backoff(n)):
		case <-giveUp:
			return false
		case <-t.Alive.Done():
			return false
		}
	}
}

// await waits until the session is over. If ctx ends first, the error says what delays the session.
func (s *session) await(ctx context.Context) error {
	select {
	case <-s.over.done:
		return nil
	case <-s.table.Alive.Done():
		return errShuttingDown
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(convert.Status(codes.Unavailable, s.trouble), status.FromContextError(ctx.Err()).Err())
}
