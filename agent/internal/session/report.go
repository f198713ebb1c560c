package session

import (
	"cmp"
	"context"
	"maps"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// An outbox holds what a session has to report.
type outbox struct {
	progress  *migratev1.ReportRequest_Progress // sent at most once; only the latest counts
	event     *migratev1.ReportRequest          // repeated until there is a decision
	notBefore time.Time                         // delays the event
	interrupt context.CancelFunc                // cancels the report in flight
	wake      chan struct{}

	// The last failure that was logged. Only the reporting goroutine uses these.
	loggedCode codes.Code
	loggedAt   time.Time
}

// logInterval keeps a long outage from filling the log.
const logInterval = 10 * time.Second

func (s *session) reportProgress(p migrate.Progress, rounds []migrate.Round) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.outbox.progress = &migratev1.ReportRequest_Progress{Progress: convert.Progress(p, rounds)}
	s.wakeLocked()
}

// report sends an event at once, and repeats it until there is a decision or a newer event. nil ends the repetition.
func (s *session) report(event *migratev1.ReportRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reportLocked(event)
}

func (s *session) reportLocked(event *migratev1.ReportRequest) {
	s.outbox.progress, s.outbox.event, s.outbox.notBefore = nil, event, time.Time{}
	s.outbox.interrupt()
	s.wakeLocked()
}

// reportFrozenLocked is reportLocked for an event in the freeze. If the agents commit between themselves, it waits for a repetition.
func (s *session) reportFrozenLocked(event *migratev1.ReportRequest) {
	if s.direct == nil {
		s.reportLocked(event)
		return
	}
	s.outbox.progress, s.outbox.event, s.outbox.notBefore = nil, event, time.Now().Add(quietFor)
}

func (s *session) wakeLocked() {
	select {
	case s.outbox.wake <- struct{}{}:
	default:
	}
}

func preparedEvent() *migratev1.ReportRequest {
	return &migratev1.ReportRequest{Event: &migratev1.ReportRequest_Prepared{Prepared: &migratev1.Prepared{}}}
}

func promisedEvent(m migrate.Measured) *migratev1.ReportRequest {
	return &migratev1.ReportRequest{Event: &migratev1.ReportRequest_Promised{Promised: convert.Measured(m)}}
}

// endedEvent is for a session that has ended without a decision.
func endedEvent(e *entry) *migratev1.ReportRequest {
	m := e.Measured
	m.DowntimeMS, m.PhasesMS = e.DowntimeMS, make(map[string]float64)
	maps.Copy(m.PhasesMS, e.Measured.PhasesMS)
	maps.Copy(m.PhasesMS, e.PhasesMS)
	blockers := e.Blockers[:min(len(e.Blockers), migratev1.MaxReportParts/2)] // the coordinator rejects a longer report
	return &migratev1.ReportRequest{Event: &migratev1.ReportRequest_Ended{Ended: &migratev1.Ended{
		Rehearsed: e.Rehearsed, Reason: e.Reason, Blockers: convert.Findings(blockers), Outcome: convert.Outcome(e.Outcome), Lost: e.Lost, Measured: convert.Measured(m),
	}}}
}

// sendReports is the reporting goroutine. It ends with the decision.
func (s *session) sendReports() {
	timing := s.table.Timing
	for timer := time.NewTimer(0); ; {
		select {
		case <-s.outbox.wake:
		case <-timer.C:
		case <-s.aborted.done:
			return
		case <-s.committed.done:
			return
		case <-s.dropped.done:
			return
		case <-s.table.Alive.Done():
			return
		}
		pause := timing.Repeat
		if status.Code(s.sendReport()) == codes.NotFound {
			pause = max(pause, timing.RetryMax)
		}
		timer.Reset(pause)
	}
}

// sendReport sends the event or progress that is due, if any.
func (s *session) sendReport() error {
	t := s.table
	s.mu.Lock()
	req := &migratev1.ReportRequest{Ref: &migratev1.Ref{Migration: s.entry.Migration, Epoch: s.entry.Epoch}, Host: t.Host}
	switch box := &s.outbox; {
	case box.event == nil && box.progress != nil:
		req.Event, box.progress = box.progress, nil
	case box.event != nil && (!time.Now().Before(box.notBefore) || t.Stopping.Err() != nil):
		req.Event = box.event.GetEvent()
	default:
		s.mu.Unlock()
		return nil
	}
	ctx, cancel := context.WithCancel(t.Alive)
	defer cancel()
	s.outbox.interrupt = cancel
	s.mu.Unlock()

	var resp *migratev1.ReportResponse
	err := s.catchUp(ctx)
	if err == nil {
		err = t.Ask(ctx, func(ctx context.Context, c migratev1.CoordinatorClient) (err error) {
			resp, err = c.Report(ctx, req)
			return err
		})
	}
	if err == nil {
		s.applyDecision(resp.GetDecision(), resp.GetReason(), resp.GetAddressesIndex())
	} else if ctx.Err() == nil { // otherwise a newer event has replaced it
		s.reportFailed(err)
	}
	return err
}

// catchUp asks what was decided while no agent was running.
func (s *session) catchUp(ctx context.Context) error {
	if !s.recovered {
		return nil
	}
	resp, err := s.table.askDecision(ctx, s.state())
	if err != nil || !resp.GetKnown() {
		return cmp.Or(err, status.Error(codes.NotFound, "the migration is not in the Raft log"))
	}
	s.applyAnswer(resp)
	return nil
}

// askDecision makes a linearizable read of an attempt's state.
func (t *Table) askDecision(ctx context.Context, e entry) (resp *migratev1.DecisionResponse, err error) {
	err = t.Ask(ctx, func(ctx context.Context, c migratev1.CoordinatorClient) (err error) {
		resp, err = c.Decision(ctx, &migratev1.DecisionRequest{Ref: &migratev1.Ref{Migration: e.Migration, Epoch: e.Epoch}, Host: t.Host})
		return err
	})
	return resp, err
}

// AddressesIndex asks a coordinator for the current Raft index of the service addresses.
func (t *Table) AddressesIndex(ctx context.Context) (uint64, error) {
	resp, err := t.askDecision(ctx, entry{})
	return resp.GetAddressesIndex(), err
}

// applyAnswer takes the result of askDecision. A fenced host gets no Forget command, so it forgets by itself.
func (s *session) applyAnswer(resp *migratev1.DecisionResponse) {
	if s.applyDecision(resp.GetDecision(), resp.GetReason(), resp.GetAddressesIndex()); !resp.GetFenced() {
		return
	}
	s.table.Tasks.Go(func() {
		select {
		case <-s.over.done:
			s.forgetIfOver()
		case <-s.table.Alive.Done():
		}
	})
}

func (s *session) applyDecision(d migratev1.Decision, reason string, index uint64) {
	decision, err := convert.ParseDecision(d)
	if err != nil {
		s.log.Error("invalid response from a coordinator", logline.KeyError, err)
	}
	if decision == migrate.DecisionNone {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.decideLocked(decision, reason, index)
	if s.entry.Phase == phaseOver && !s.entry.Acknowledged {
		if err := s.updateLocked(func(e *entry) { e.Acknowledged = true }); err != nil {
			s.log.Warn("failed to record the coordinator's acknowledgement in the journal", logline.KeyError, err)
		}
	}
}

// reportFailed handles a report that did not reach the leader, or whose migration the leader does not know.
func (s *session) reportFailed(err error) {
	box, code, now := &s.outbox, status.Code(err), time.Now()
	due := code != box.loggedCode || now.Sub(box.loggedAt) >= logInterval
	if due {
		box.loggedCode, box.loggedAt = code, now
		s.log.Warn("failed to report to the coordinator", logline.KeyError, err)
	}
	switch e := s.state(); {
	case code != codes.NotFound:
	case e.Phase == phaseOver:
		s.forgetIfOver()
	case e.Phase == phaseRunning, e.Phase == phaseReserved:
		s.decide(migrate.DecisionAbort, "the coordinators have no record of the migration", 0)
	case due: // the lost record may have been a COMMIT, so only an operator can decide
		s.log.Error("the process stays frozen: the coordinators have no record of its migration, so it may be running on the other host",
			keyPhase, string(e.Phase), logline.KeyHost, e.Peer)
	}
}
