package agent

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// A checkpoint, and a restore, are sessions as any others, whose other side is a file. There is only one copy of the
// process that anybody has to decide about, so the coordinators' log has nothing to say: the session is alone, and what
// it decides is in its journal entry.

// Talk serves migratectl, by way of a coordinator.
func (o orders) Talk(stream migratev1.Agent_TalkServer) error {
	if err := stream.SendHeader(nil); err != nil { // somebody waits to know that we are there
		return err
	}
	talk := checkpoint.NewTalk(migratev1.TalkAtAgent(stream))
	var order checkpoint.Order
	if err := talk.HearJSON(checkpoint.WordOrder, &order); err != nil {
		return status.Errorf(codes.InvalidArgument, "reading the request: %v", err)
	}
	// An agent that is to stop leaves nobody frozen for a client's sake.
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	defer context.AfterFunc(o.agent.stopping, func() { cancel(errStopping) })()
	began := time.Now()
	var report migrate.Report
	switch {
	case order.Checkpoint != nil && order.Restore == nil:
		report = o.agent.checkpoint(ctx, talk, order.Checkpoint)
	case order.Restore != nil && order.Checkpoint == nil:
		report = o.agent.restore(ctx, talk, order.Restore)
	default:
		return status.Error(codes.InvalidArgument, "the request must specify exactly one of checkpoint and restore")
	}
	if o.agent.alive.Err() != nil { // what was decided, the next one carries out
		return status.Error(codes.Unavailable, "the agent is shutting down")
	}
	report.Settled, report.TotalMS = true, migrate.Milliseconds(time.Since(began))
	return talk.SayJSON(checkpoint.WordReport, report)
}

// newReport is the report of what has just begun.
func newReport(kind string) migrate.Report {
	return migrate.Report{
		ID:       fmt.Sprintf("%s-%s", kind, strings.ToLower(rand.Text()[:12])),
		State:    migrate.StatePreflight,
		Blockers: []migrate.Finding{}, Warnings: []migrate.Finding{}, Addresses: []netip.Prefix{}, Rounds: []migrate.Round{},
		PhasesMS: map[string]float64{}, Created: time.Now(),
	}
}

// refuse says that nothing was touched.
func refuse(r *migrate.Report, blockers ...migrate.Finding) {
	r.State, r.Blockers = migrate.StateRefused, append(r.Blockers, blockers...)
}

// abort says that it was given up.
func abort(r *migrate.Report, reason string) { r.State, r.Reason = migrate.StateAborted, reason }

// admitAlone takes a new session up.
func (a *Agent) admitAlone(ctx context.Context, s *session, drive func()) error {
	if _, err := a.admit(ctx, s, drive, func(*session) bool { return false }); err != nil {
		return errors.New(status.Convert(err).Message()) // for people
	}
	return nil
}

// commitAlone is the word of the log for a session that is alone. It stands for the next agent, too; what it was not
// said of is aborted.
func (s *session) commitAlone() error {
	if err := s.note(func(e *entry) { e.Committed = true }); err != nil {
		return err
	}
	s.hearCommit()
	return nil
}

func (s *session) hearCommit() {
	s.hear(migrate.DecisionCommit, "", 0)
	if s.is().Side == migrate.SideSource {
		close(s.disposal)
	}
}

// settleAlone brings a session that an earlier agent has left to its end.
func (s *session) settleAlone(drive func()) func() {
	return func() {
		if s.is().Committed {
			s.hearCommit()
		} else {
			s.hear(migrate.DecisionAbort, "the agent was restarted", 0)
		}
		drive()
		s.forgetIfOver()
	}
}

// forgetIfOver forgets a session that nobody asks for any more, if it is over.
func (s *session) forgetIfOver() {
	if s.is().Phase != phaseOver {
		return // the agent ends before it does
	}
	if err := s.agent.forget(s); err != nil {
		s.logger.Error("failed to remove a journal entry", keyError, err)
	}
}
