package replog

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pagurus-project/pagurus/migrate"
	raftlogv1 "github.com/pagurus-project/pagurus/proto/raftlog/v1"
)

func recordToProto(r migrate.Record) *raftlogv1.Record {
	m := &raftlogv1.Record{
		Armed: r.Armed,
		Id:    r.ID, Key: r.Key, By: r.By, Pid: int64(r.PID), From: r.From, To: r.To, Options: raftlogv1.NewOptions(r.Options),
		State: string(r.State), Epoch: r.Epoch, Command: r.Command, Reason: r.Reason,
		Blockers: findingsToProto(r.Blockers), Warnings: findingsToProto(r.Warnings),
		Source: string(r.Source), Target: string(r.Target), Forgotten: r.Forgotten,
		Measured: measuredToProto(r.Measured), Created: timestamp(r.Created), Ended: timestamp(r.Ended),
		Addresses: prefixesToProto(r.Addresses), ToPid: int64(r.ToPID), Digest: r.Digest, Terms: termsToProto(r.Terms),
	}
	if r.Revoked != nil {
		m.Revoked = decidedToProto(*r.Revoked)
	}
	return m
}

// decidedToProto leaves out the time, as does decidedFromProto.
func decidedToProto(e migrate.Decided) *raftlogv1.Decided {
	return &raftlogv1.Decided{
		Decision: string(e.Decision), Reason: e.Reason, Blockers: findingsToProto(abridged(e.Blockers)),
		Prepared: e.Prepared, Promised: e.Promised, Measured: measuredToProto(e.Measured),
		Rehearsed: e.Rehearsed, Source: string(e.Source), Lost: e.Lost,
	}
}

func decidedFromProto(m *raftlogv1.Decided) migrate.Decided {
	return migrate.Decided{
		Decision: migrate.Decision(m.GetDecision()), Reason: m.GetReason(), Blockers: findingsFromProto(m.GetBlockers()),
		Prepared: m.GetPrepared(), Promised: m.GetPromised(), Measured: measuredFromProto(m.GetMeasured()),
		Rehearsed: m.GetRehearsed(), Source: migrate.Outcome(m.GetSource()), Lost: m.GetLost(),
	}
}

func recordFromProto(m *raftlogv1.Record) (migrate.Record, error) {
	options, err := optionsFromProto(m.GetOptions())
	if err != nil {
		return migrate.Record{}, err
	}
	addresses, err := prefixesFromProto(m.GetAddresses())
	r := migrate.Record{
		ID: m.GetId(), Key: m.GetKey(), By: m.GetBy(), PID: int(m.GetPid()), From: m.GetFrom(), To: m.GetTo(), ToPID: int(m.GetToPid()),
		Options: options, Addresses: addresses, State: migrate.State(m.GetState()), Epoch: m.GetEpoch(),
		Command: m.GetCommand(), Reason: m.GetReason(),
		Blockers: findingsFromProto(m.GetBlockers()), Warnings: findingsFromProto(m.GetWarnings()),
		Source: migrate.Outcome(m.GetSource()), Target: migrate.Outcome(m.GetTarget()), Forgotten: m.GetForgotten(),
		Measured: measuredFromProto(m.GetMeasured()), Created: timeOf(m.GetCreated()), Ended: timeOf(m.GetEnded()),
		Digest: m.GetDigest(), Terms: termsFromProto(m.GetTerms()), Armed: m.GetArmed(),
	}
	if m.GetRevoked() != nil {
		r.Revoked = new(decidedFromProto(m.GetRevoked()))
	}
	if r.ID == "" || !r.State.Valid() {
		return r, fmt.Errorf("%w: record %q in state %q", errUnreadable, r.ID, r.State)
	}
	return r, err
}

func optionsFromProto(m *raftlogv1.Options) (migrate.Options, error) {
	o, err := m.Decode()
	if err != nil {
		return o, fmt.Errorf("%w: %w", errUnreadable, err)
	}
	return o, nil
}

func termsToProto(t migrate.Terms) *raftlogv1.Terms {
	m := &raftlogv1.Terms{Priority: int64(t.Priority), Cause: t.Cause, Policies: t.Policies, Start: t.Start}
	for _, c := range t.Placement {
		m.Placement = append(m.Placement, &raftlogv1.Candidate{Host: c.Host, Chosen: c.Chosen, Why: c.Why})
	}
	return m
}

func termsFromProto(m *raftlogv1.Terms) migrate.Terms {
	t := migrate.Terms{Priority: int(m.GetPriority()), Cause: m.GetCause(), Policies: m.GetPolicies(), Start: m.GetStart()}
	for _, c := range m.GetPlacement() {
		t.Placement = append(t.Placement, migrate.Candidate{Host: c.GetHost(), Chosen: c.GetChosen(), Why: c.GetWhy()})
	}
	return t
}

func measuredToProto(m migrate.Measured) *raftlogv1.Measured {
	p := &raftlogv1.Measured{PhasesMs: m.PhasesMS, DowntimeMs: m.DowntimeMS, Bytes: m.Bytes, WireBytes: m.WireBytes}
	for _, r := range m.Rounds {
		p.Rounds = append(p.Rounds, roundToProto(r))
	}
	return p
}

func measuredFromProto(p *raftlogv1.Measured) migrate.Measured {
	m := migrate.Measured{
		PhasesMS: p.GetPhasesMs(), DowntimeMS: p.GetDowntimeMs(), Bytes: p.GetBytes(), WireBytes: p.GetWireBytes(),
	}
	for _, r := range p.GetRounds() {
		m.Rounds = append(m.Rounds, roundFromProto(r))
	}
	return m
}

func roundToProto(r migrate.Round) *raftlogv1.Round {
	return &raftlogv1.Round{
		N: int64(r.N), Pages: r.Pages, Bytes: r.Bytes, WireBytes: r.WireBytes, Ms: r.MS, Frozen: r.Frozen,
		Throttle: int64(r.Throttle), PostCopy: r.PostCopy,
	}
}

func roundFromProto(r *raftlogv1.Round) migrate.Round {
	return migrate.Round{
		N: int(r.GetN()), Pages: r.GetPages(), Bytes: r.GetBytes(), WireBytes: r.GetWireBytes(), MS: r.GetMs(), Frozen: r.GetFrozen(),
		Throttle: int(r.GetThrottle()), PostCopy: r.GetPostCopy(),
	}
}

func findingsToProto(list []migrate.Finding) []*raftlogv1.Finding {
	var out []*raftlogv1.Finding
	for _, f := range list {
		out = append(out, &raftlogv1.Finding{Code: string(f.Code), Detail: f.Detail, Hint: f.Hint})
	}
	return out
}

func findingsFromProto(list []*raftlogv1.Finding) []migrate.Finding {
	var out []migrate.Finding
	for _, f := range list {
		out = append(out, migrate.Finding{Code: migrate.Code(f.GetCode()), Detail: f.GetDetail(), Hint: f.GetHint()})
	}
	return out
}

// timestamp is absent for the zero time.
func timestamp(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}

func timeOf(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime()
}
