package session

import (
	"context"
	"crypto/rand"
	"errors"
	"net/netip"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
)

// A checkpoint or restore is a session whose other side is a file. Only one copy of the
// process is at stake, so no coordinator is involved: the decision is in the journal entry.

// Standalone carries out a client's request for a checkpoint or restore.
func (t *Table) Standalone(ctx context.Context, talk *checkpoint.Talk, order checkpoint.Order) (r migrate.Report, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(t.Stopping, func() { cancel(errSourceStopping) })() // a shutdown does not wait for a client
	began := time.Now()
	switch {
	case order.Checkpoint != nil && order.Restore == nil:
		r = newReport("checkpoint")
		err = t.checkpoint(ctx, talk, order.Checkpoint, &r)
	case order.Restore != nil && order.Checkpoint == nil:
		r = newReport("restore")
		err = t.restore(ctx, talk, order.Restore, &r)
	default:
		return r, status.Error(codes.InvalidArgument, "the request must specify exactly one of checkpoint and restore")
	}
	if t.Alive.Err() != nil { // the next agent carries out the decision
		return r, errShuttingDown
	}
	if err != nil {
		r.State, r.Reason = migrate.StateAborted, err.Error()
	}
	r.Settled, r.TotalMS = true, migrate.Milliseconds(time.Since(began))
	return r, nil
}

func newReport(kind string) migrate.Report {
	return migrate.Report{
		ID: kind + "-" + strings.ToLower(rand.Text()[:12]), State: migrate.StatePreflight, Created: time.Now(), PhasesMS: map[string]float64{},
		Blockers: []migrate.Finding{}, Warnings: []migrate.Finding{}, Addresses: []netip.Prefix{}, Rounds: []migrate.Round{},
	}
}

// refuse marks a report as refused. That is no error.
func refuse(r *migrate.Report, blockers ...migrate.Finding) error {
	r.State, r.Blockers = migrate.StateRefused, append(r.Blockers, blockers...)
	return nil
}

func (t *Table) admitStandalone(ctx context.Context, s *session, drive func()) error {
	if _, err := t.admit(ctx, s, drive, func(*session) bool { return false }); err != nil {
		return errors.New(status.Convert(err).Message())
	}
	return nil
}

// commitStandalone journals the decision to commit, and has it carried out.
func (s *session) commitStandalone() error {
	err := s.update(func(e *entry) { e.Committed = true })
	if err == nil {
		s.decideStandalone()
	}
	return err
}

func (s *session) decideStandalone() {
	s.decide(migrate.DecisionCommit, "", 0)
	s.mayDispose.set()
}

// finishStandalone wraps the goroutine of a recovered session.
func (s *session) finishStandalone(drive func()) func() {
	return func() {
		if s.state().Committed {
			s.decideStandalone()
		} else {
			s.decide(migrate.DecisionAbort, "the agent was restarted", 0)
		}
		drive()
		s.forgetIfOver()
	}
}

// awaitStandalone waits until the session is over.
func (s *session) awaitStandalone() error {
	select {
	case <-s.over.done:
		return nil
	case <-s.table.Alive.Done():
		return errors.New("the agent was stopped")
	}
}
