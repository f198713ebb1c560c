package replog

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/migrate"
	raftlogv1 "github.com/pagurus-project/pagurus/proto/raftlog/v1"
)

// errUnreadable says that bytes of the log or of a snapshot are damaged or of
// a newer release.
var errUnreadable = errors.New("not readable by this release")

// Events is the generation of entries that this release can apply. Generation 1 adds Armed and Disarmed. A coordinator
// stops at an entry that it does not know, so the leader writes one only if all have announced its generation.
const Events = 1

// maxFindingsBytes bounds the texts of an entry's blockers, and of its warnings. They are what hosts say, and a record of more than 4 MiB
// would make each snapshot unreadable that has it.
const maxFindingsBytes = 32 << 10

// abridged are the first findings, and one that says how many were left out.
func abridged(all []migrate.Finding) []migrate.Finding {
	bytes := 0
	for i, f := range all {
		if bytes += len(f.Code) + len(f.Detail) + len(f.Hint); bytes > maxFindingsBytes {
			return append(all[:i:i], migrate.Findingf(f.Code, "run migratectl check --all for the full list", "and %d more findings, possibly with other codes", len(all)-i))
		}
	}
	return all
}

// encodeEntry makes the log's command out of an event of a migration.
func encodeEntry(id string, event migrate.Event) ([]byte, error) {
	entry := &raftlogv1.Entry{Migration: id}
	switch e := event.(type) {
	case migrate.Created:
		entry.Migration, entry.At = e.ID, timestamp(e.At)
		entry.Event = &raftlogv1.Entry_Created{Created: &raftlogv1.Created{
			Key: e.Key, Digest: e.Digest, Terms: termsToProto(e.Terms), By: e.By, Pid: int64(e.PID), From: e.From, To: e.To,
			Options: raftlogv1.NewOptions(e.Options), Blockers: findingsToProto(abridged(e.Blockers)),
		}}
	case migrate.PreflightDone:
		entry.At = timestamp(e.At)
		entry.Event = &raftlogv1.Entry_PreflightDone{PreflightDone: &raftlogv1.PreflightDone{
			Epoch: e.Epoch, ToPid: int64(e.ToPID), Command: e.Command, Blockers: findingsToProto(abridged(e.Blockers)),
			Warnings: findingsToProto(abridged(e.Warnings)), PhasesMs: e.PhasesMS, Reserved: e.Reserved, Addresses: prefixesToProto(e.Addresses),
		}}
	case migrate.Decided:
		entry.At = timestamp(e.At)
		entry.Event = &raftlogv1.Entry_Decided{Decided: decidedToProto(e)}
	case migrate.Armed:
		entry.Event = &raftlogv1.Entry_Armed{Armed: &raftlogv1.Armed{Epoch: e.Epoch}}
	case migrate.Disarmed:
		entry.At = timestamp(e.At)
		entry.Event = &raftlogv1.Entry_Disarmed{Disarmed: &raftlogv1.Disarmed{}}
	case migrate.Running:
		entry.Event = &raftlogv1.Entry_Running{Running: &raftlogv1.Running{Lost: e.Lost, DowntimeMs: e.DowntimeMS, PhasesMs: e.PhasesMS}}
	case migrate.NeverRan:
		entry.At = timestamp(e.At)
		entry.Event = &raftlogv1.Entry_NeverRan{NeverRan: &raftlogv1.NeverRan{Reason: e.Reason}}
	case migrate.Fenced:
		entry.At = timestamp(e.At)
		entry.Event = &raftlogv1.Entry_Fenced{Fenced: &raftlogv1.Fenced{By: e.By, Source: e.Source}}
	case migrate.SourceSettled:
		entry.At = timestamp(e.At)
		entry.Event = &raftlogv1.Entry_SourceSettled{SourceSettled: &raftlogv1.SourceSettled{
			Outcome: string(e.Outcome), DowntimeMs: e.DowntimeMS, PhasesMs: e.PhasesMS, Lost: e.Lost, ProcessLost: e.ProcessLost,
		}}
		if e.PostCopy != (migrate.Round{}) {
			entry.GetSourceSettled().PostCopy = roundToProto(e.PostCopy)
		}
	case migrate.TargetSettled:
		entry.Event = &raftlogv1.Entry_TargetSettled{TargetSettled: &raftlogv1.TargetSettled{Outcome: string(e.Outcome)}}
	case migrate.Forgotten:
		entry.Event = &raftlogv1.Entry_Forgotten{Forgotten: &raftlogv1.Forgotten{}}
	default:
		return nil, fmt.Errorf("encoding %T: unknown entry type", event)
	}
	data, err := proto.Marshal(entry)
	if err != nil {
		return nil, fmt.Errorf("encoding %T: %w", event, err)
	}
	return data, nil
}

// A command is what an entry holds: an event of a migration or of an address, or a setting.
type command struct {
	id      string // of the migration
	event   migrate.Event
	address migrate.AddressEvent
	setting *Setting
}

// decodeEntry is the reverse of encodeEntry and encodeAddress.
func decodeEntry(data []byte) (command, error) {
	var entry raftlogv1.Entry
	if err := proto.Unmarshal(data, &entry); err != nil {
		return command{}, fmt.Errorf("%w: %w", errUnreadable, err)
	}
	if m := entry.GetSetting(); m != nil {
		return command{setting: new(settingFromProto(m))}, nil
	}
	if event, ok, err := decodeAddress(&entry); ok || err != nil {
		return command{address: event}, err
	}
	event, err := decodeEvent(&entry)
	return command{id: entry.GetMigration(), event: event}, err
}

func decodeEvent(entry *raftlogv1.Entry) (migrate.Event, error) {
	at := timeOf(entry.GetAt())
	switch e := entry.GetEvent().(type) {
	case *raftlogv1.Entry_Created:
		m := e.Created
		options, err := optionsFromProto(m.GetOptions())
		return migrate.Created{
			ID: entry.GetMigration(), Key: m.GetKey(), By: m.GetBy(), PID: int(m.GetPid()), From: m.GetFrom(), To: m.GetTo(),
			Digest: m.GetDigest(), Terms: termsFromProto(m.GetTerms()), Options: options, Blockers: findingsFromProto(m.GetBlockers()), At: at,
		}, err
	case *raftlogv1.Entry_PreflightDone:
		m := e.PreflightDone
		addresses, err := prefixesFromProto(m.GetAddresses())
		return migrate.PreflightDone{
			Epoch: m.GetEpoch(), ToPID: int(m.GetToPid()), Command: m.GetCommand(), Blockers: findingsFromProto(m.GetBlockers()),
			Warnings: findingsFromProto(m.GetWarnings()), PhasesMS: m.GetPhasesMs(), Reserved: m.GetReserved(),
			Addresses: addresses, At: at,
		}, err
	case *raftlogv1.Entry_Decided:
		d := decidedFromProto(e.Decided)
		d.At = at
		return d, nil
	case *raftlogv1.Entry_Armed:
		return migrate.Armed{Epoch: e.Armed.GetEpoch()}, nil
	case *raftlogv1.Entry_Disarmed:
		return migrate.Disarmed{At: at}, nil
	case *raftlogv1.Entry_Running:
		return migrate.Running{Lost: e.Running.GetLost(), DowntimeMS: e.Running.GetDowntimeMs(), PhasesMS: e.Running.GetPhasesMs()}, nil
	case *raftlogv1.Entry_NeverRan:
		return migrate.NeverRan{Reason: e.NeverRan.GetReason(), At: at}, nil
	case *raftlogv1.Entry_Fenced:
		return migrate.Fenced{Source: e.Fenced.GetSource(), By: e.Fenced.GetBy(), At: at}, nil
	case *raftlogv1.Entry_SourceSettled:
		m := e.SourceSettled
		return migrate.SourceSettled{
			Outcome: migrate.Outcome(m.GetOutcome()), DowntimeMS: m.GetDowntimeMs(), PhasesMS: m.GetPhasesMs(), Lost: m.GetLost(), At: at,
			PostCopy: roundFromProto(m.GetPostCopy()), ProcessLost: m.GetProcessLost(),
		}, nil
	case *raftlogv1.Entry_TargetSettled:
		return migrate.TargetSettled{Outcome: migrate.Outcome(e.TargetSettled.GetOutcome())}, nil
	case *raftlogv1.Entry_Forgotten:
		return migrate.Forgotten{}, nil
	}
	return nil, fmt.Errorf("%w: unknown event type", errUnreadable)
}
