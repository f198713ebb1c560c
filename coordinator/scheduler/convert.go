package scheduler

import (
	"maps"
	"math"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Bounds on what an agent may make the coordinator remember, for ever in part:
// far beyond what a sound agent sends.
const (
	maxFindings  = 500
	maxRounds    = 1001
	maxProcesses = 10000
	maxPhases    = 50
	maxText      = 2000
	maxName      = 64

	maxCapabilities = 1000 // in each list
)

func first[T any](list []T, n int) []T { return list[:min(n, len(list))] }

// clip bounds a text, in whole characters.
func clip(s string) string { return migrate.Clip(s, maxText) }

// Name bounds what an agent calls a kernel, a release, a state or a migration.
func Name(s string) string { return migrate.Clip(s, maxName) }

func findings(list []*migratev1.Finding) []migrate.Finding {
	var out []migrate.Finding
	for _, f := range first(list, maxFindings) {
		out = append(out, migrate.Finding{Code: migrate.Code(Name(f.GetCode())), Detail: clip(f.GetDetail()), Hint: clip(f.GetHint()), Subject: f.GetSubject()})
	}
	return out
}

// objects are passed on, and not remembered: the size of a message bounds them.
func objects(list []*migratev1.Object) []migrate.Object {
	out := make([]migrate.Object, len(list))
	for i, o := range list {
		out[i] = migrate.Object{Kind: clip(o.GetKind()), PID: int(o.GetPid()), Name: clip(o.GetName()), Subject: clip(o.GetSubject())}
		if o.Fd != nil {
			out[i].FD = new(int(o.GetFd()))
		}
	}
	return out
}

// Processes are what an agent lists.
func Processes(list []*migratev1.Process, host string) []migrate.Process {
	out := make([]migrate.Process, 0, min(len(list), maxProcesses))
	for _, p := range first(list, maxProcesses) {
		out = append(out, migrate.Process{
			PID: int(p.GetPid()), PPID: int(p.GetPpid()), Command: clip(p.GetCommand()), UID: int(p.GetUid()),
			State: Name(p.GetState()), Threads: int(p.GetThreads()), ResidentBytes: p.GetResidentBytes(),
			Sockets: int(p.GetSockets()), Migration: Name(p.GetMigration()), Host: host, Start: p.GetStart(),
			Workload: clip(p.GetWorkload()), Group: clip(p.GetGroup()), PartOf: clip(p.GetPartOf()), Role: migrate.Role(Name(p.GetRole())),
		})
	}
	return out
}

// Capabilities are what an agent says of its machine; nil if it has not.
func Capabilities(c *migratev1.Capabilities) *migrate.Capabilities {
	if c == nil {
		return nil
	}
	texts := func(list []string) []string {
		out := []string{}
		for _, text := range first(list, maxCapabilities) {
			out = append(out, clip(text))
		}
		return out
	}
	return &migrate.Capabilities{
		CPUVendor: clip(c.GetCpuVendor()), CPUFeatures: texts(c.GetCpuFeatures()), DirtyTracker: clip(c.GetDirtyTracker()),
		Lacks: texts(c.GetLacks()), Users: first(c.GetUsers(), maxCapabilities),
	}
}

func phases(m map[string]float64) map[string]float64 {
	if len(m) > maxPhases {
		return nil
	}
	out := maps.Clone(m)
	for name, ms := range out {
		out[name] = Finite(ms)
	}
	maps.DeleteFunc(out, func(name string, _ float64) bool { return len(name) > maxName })
	return out
}

// Finite is what an agent has measured, or 0 if it is no number: JSON has no
// word for that, and no report could be written any more. Nor is what would be none in a sum.
func Finite(f float64) float64 {
	if math.IsNaN(f) || math.Abs(f) > 1e18 {
		return 0
	}
	return f
}

func rounds(list []*migratev1.Round) []migrate.Round {
	var out []migrate.Round
	for _, r := range first(list, maxRounds) {
		out = append(out, migrate.Round{
			N: int(r.GetN()), Pages: r.GetPages(), Bytes: r.GetBytes(), WireBytes: r.GetWireBytes(), MS: Finite(r.GetMs()), Frozen: r.GetFrozen(),
			Throttle: int(min(r.GetThrottle(), 100)),
		})
	}
	return out
}

func measured(p *migratev1.Promised) migrate.Measured {
	return migrate.Measured{
		Rounds: rounds(p.GetRounds()), PhasesMS: phases(p.GetPhasesMs()), DowntimeMS: Finite(p.GetDowntimeMs()),
		Bytes: p.GetBytes(), WireBytes: p.GetWireBytes(),
	}
}

func progress(p *migratev1.Progress) *migrate.Progress {
	return &migrate.Progress{
		Round: int(p.GetRound()), RoundPages: p.GetRoundPages(), RoundSent: p.GetRoundSent(),
		Bytes: p.GetBytes(), WireBytes: p.GetWireBytes(), RateBytes: Finite(p.GetRateBytes()),
		DirtyRateBytes: Finite(p.GetDirtyRateBytes()), EstimateMS: Finite(p.GetEstimateMs()),
		Files: p.GetFiles(), FileBytes: p.GetFileBytes(), FileBytesDone: p.GetFileBytesDone(),
		Throttle: int(min(p.GetThrottle(), 100)),
	}
}

func decisionToProto(d migrate.Decision) migratev1.Decision {
	switch d {
	case migrate.DecisionCommit:
		return migratev1.Decision_DECISION_COMMIT
	case migrate.DecisionAbort:
		return migratev1.Decision_DECISION_ABORT
	}
	return migratev1.Decision_DECISION_UNSPECIFIED
}
