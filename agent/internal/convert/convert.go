// Package convert translates between package migrate's types and the protobuf messages that an agent sends and receives.
// Its errors are gRPC statuses.
package convert

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Status gives an error a gRPC code. It returns nil for nil.
func Status(code codes.Code, err error) error {
	if err == nil {
		return nil
	}
	return status.Error(code, err.Error())
}

// Unreadable is the status of a request that cannot be decoded. One from a later release gets Unimplemented, as an unknown method does.
func Unreadable(err error) error {
	if errors.Is(err, errors.ErrUnsupported) {
		return Status(codes.Unimplemented, err)
	}
	return Status(codes.InvalidArgument, err)
}

// Each converts a list. An empty one gives nil.
func Each[From, To any](list []From, f func(From) To) (all []To) {
	for _, v := range list {
		all = append(all, f(v))
	}
	return all
}

// Parse converts a list from a request.
func Parse[From, To any](list []From, parse func(From) (To, error)) (all []To, err error) {
	for _, v := range list {
		parsed, err := parse(v)
		if err != nil {
			return nil, Unreadable(err)
		}
		all = append(all, parsed)
	}
	return all, nil
}

// Text makes a message valid UTF-8, which file and program names need not be.
func Text(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

// ParseOptions validates options and fills in their defaults. Protobuf would ignore an option of a later release, which may be a limit.
func ParseOptions(m *migratev1.Options) (migrate.Options, error) {
	if unknown := m.ProtoReflect().GetUnknown(); len(unknown) > 0 {
		number, _, _ := protowire.ConsumeTag(unknown)
		return migrate.Options{}, Unreadable(fmt.Errorf("option %d requires a newer release: %w", number, errors.ErrUnsupported))
	}
	o, err := m.Decode()
	if err = cmp.Or(err, o.Validate()); err != nil {
		return o, Unreadable(fmt.Errorf("options: %w", err))
	}
	return o.WithDefaults(), nil
}

// ParseDecision gives DecisionNone for an unspecified or unknown decision. Only the latter is an error.
func ParseDecision(d migratev1.Decision) (migrate.Decision, error) {
	switch d {
	case migratev1.Decision_DECISION_COMMIT:
		return migrate.DecisionCommit, nil
	case migratev1.Decision_DECISION_ABORT:
		return migrate.DecisionAbort, nil
	case migratev1.Decision_DECISION_UNSPECIFIED:
		return migrate.DecisionNone, nil
	}
	return migrate.DecisionNone, errors.New("unknown decision")
}

type connection interface {
	~struct{ Local, Remote netip.AddrPort }
}

// ParseConnections converts the connections of a request.
func ParseConnections[C connection](list []*migratev1.Connection) ([]C, error) {
	return Parse(list, func(c *migratev1.Connection) (C, error) {
		local, err1 := netip.ParseAddrPort(c.GetLocal())
		remote, err2 := netip.ParseAddrPort(c.GetRemote())
		return C{local, remote}, errors.Join(err1, err2)
	})
}

// Connections and the functions below convert to protobuf.
func Connections[C connection](list []C) []*migratev1.Connection {
	return Each(list, func(c C) *migratev1.Connection {
		ends := struct{ Local, Remote netip.AddrPort }(c)
		return &migratev1.Connection{Local: ends.Local.String(), Remote: ends.Remote.String()}
	})
}

func Findings(list []migrate.Finding) []*migratev1.Finding {
	return Each(list, func(f migrate.Finding) *migratev1.Finding {
		return &migratev1.Finding{Code: string(f.Code), Detail: Text(f.Detail), Hint: Text(f.Hint), Subject: f.Subject}
	})
}

func Object(o migrate.Object) *migratev1.Object {
	m := &migratev1.Object{Kind: o.Kind, Pid: int32(o.PID), Name: Text(o.Name), Subject: o.Subject}
	if o.FD != nil {
		m.Fd = new(int32(*o.FD))
	}
	return m
}

func DataPlace(p migrate.DataPlace) *migratev1.DataPlace {
	return &migratev1.DataPlace{Path: Text(p.Path), Class: string(p.Class), Reason: Text(p.Reason), Measured: p.Measured, Files: p.Files, Bytes: p.Bytes}
}

func Process(p migrate.Process) *migratev1.Process {
	return &migratev1.Process{
		Pid: int32(p.PID), Ppid: int32(p.PPID), Command: Text(p.Command), Uid: uint32(p.UID), State: p.State,
		Threads: uint32(p.Threads), ResidentBytes: p.ResidentBytes, Sockets: uint32(p.Sockets), Migration: p.Migration, Start: p.Start,
		Workload: Text(p.Workload), Group: Text(p.Group), PartOf: Text(p.PartOf), Role: string(p.Role),
	}
}

func round(r migrate.Round) *migratev1.Round {
	return &migratev1.Round{N: uint32(r.N), Pages: r.Pages, Bytes: r.Bytes, WireBytes: r.WireBytes, Ms: r.MS, Frozen: r.Frozen, Throttle: uint32(r.Throttle)}
}

func Measured(m migrate.Measured) *migratev1.Promised {
	return &migratev1.Promised{Rounds: Each(m.Rounds, round), PhasesMs: m.PhasesMS, DowntimeMs: m.DowntimeMS, Bytes: m.Bytes, WireBytes: m.WireBytes}
}

func Progress(p migrate.Progress, rounds []migrate.Round) *migratev1.Progress {
	return &migratev1.Progress{
		Round: uint32(p.Round), RoundPages: p.RoundPages, RoundSent: p.RoundSent, Bytes: p.Bytes, WireBytes: p.WireBytes,
		RateBytes: p.RateBytes, DirtyRateBytes: p.DirtyRateBytes, EstimateMs: p.EstimateMS, Rounds: Each(rounds, round),
		Files: p.Files, FileBytes: p.FileBytes, FileBytesDone: p.FileBytesDone, Throttle: uint32(p.Throttle),
	}
}

func PostCopy(p *migrate.PostCopy) *migratev1.PostCopy {
	if p == nil {
		return nil
	}
	return &migratev1.PostCopy{
		MissingPages: p.MissingPages, Pages: p.Pages, Bytes: p.Bytes, WireBytes: p.WireBytes, Ms: p.MS, Lost: Text(p.Lost), Disconnected: p.Disconnected,
	}
}

// outcomes lacks OutcomeDisposed, which the answer to Dispose implies.
var outcomes = map[migrate.Outcome]migratev1.Outcome{
	migrate.OutcomeRunning:  migratev1.Outcome_OUTCOME_RUNNING,
	migrate.OutcomeResumed:  migratev1.Outcome_OUTCOME_RESUMED,
	migrate.OutcomeReleased: migratev1.Outcome_OUTCOME_RELEASED,
	migrate.OutcomeNeverRan: migratev1.Outcome_OUTCOME_NEVER_RAN,
	migrate.OutcomeKilled:   migratev1.Outcome_OUTCOME_KILLED_AT_SOURCE,
	migrate.OutcomeEnded:    migratev1.Outcome_OUTCOME_ENDED,
	migrate.OutcomeUnknown:  migratev1.Outcome_OUTCOME_UNKNOWN,
}

func Outcome(o migrate.Outcome) migratev1.Outcome { return outcomes[o] }
