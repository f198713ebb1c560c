package group

import (
	"cmp"
	"maps"

	"github.com/pagurus-project/pagurus/migrate"
)

// The members work side by side, so amounts add up and the longest time counts.

func sumMeasured(each []migrate.Measured) (sum migrate.Measured) {
	var rounds [3][]migrate.Round // of pre-copy, the freeze and post-copy
	var phases []map[string]float64
	slowest := 0
	for i, m := range each {
		sum.Bytes, sum.WireBytes = sum.Bytes+m.Bytes, sum.WireBytes+m.WireBytes
		phases = append(phases, m.PhasesMS)
		if m.DowntimeMS > each[slowest].DowntimeMS {
			slowest = i
		}
		var next [len(rounds)]int
		for _, r := range m.Rounds {
			kind := 0
			if r.PostCopy {
				kind = 2
			} else if r.Frozen {
				kind = 1
			}
			if next[kind] == len(rounds[kind]) {
				rounds[kind] = append(rounds[kind], migrate.Round{Frozen: r.Frozen, PostCopy: r.PostCopy})
			}
			s := &rounds[kind][next[kind]]
			s.Pages, s.Bytes, s.WireBytes, s.MS, s.Throttle = s.Pages+r.Pages, s.Bytes+r.Bytes, s.WireBytes+r.WireBytes, max(s.MS, r.MS), max(s.Throttle, r.Throttle)
			next[kind]++
		}
	}
	for _, kind := range rounds {
		sum.Rounds = append(sum.Rounds, kind...)
	}
	for i := range sum.Rounds {
		sum.Rounds[i].N = i
	}
	if len(each) > 0 {
		sum.DowntimeMS, sum.PhasesMS = each[slowest].DowntimeMS, sumPhases(each[slowest].PhasesMS, phases)
	}
	return sum
}

// sumPhases returns the times of the slowest member with the process counts and fast-path misses of all.
func sumPhases(slowest map[string]float64, each []map[string]float64) map[string]float64 {
	sum := maps.Clone(slowest)
	for _, key := range []string{migrate.KeyProven, migrate.KeyDumped} {
		if _, counted := sum[key]; !counted {
			continue
		}
		sum[key] = 0
		for _, phases := range each {
			sum[key] += phases[key]
		}
	}
	if _, counted := sum[migrate.KeyDumped]; counted {
		for _, phases := range each {
			migrate.AddMisses(sum, migrate.MissesIn(phases))
		}
	}
	return sum
}

func sumProgress(each []migrate.Progress) (sum migrate.Progress) {
	for _, p := range each {
		sum.Round, sum.EstimateMS, sum.Throttle = max(sum.Round, p.Round), max(sum.EstimateMS, p.EstimateMS), max(sum.Throttle, p.Throttle)
		sum.RoundPages, sum.RoundSent = sum.RoundPages+p.RoundPages, sum.RoundSent+p.RoundSent
		sum.Bytes, sum.WireBytes = sum.Bytes+p.Bytes, sum.WireBytes+p.WireBytes
		sum.RateBytes, sum.DirtyRateBytes = sum.RateBytes+p.RateBytes, sum.DirtyRateBytes+p.DirtyRateBytes
		sum.Files, sum.FileBytes, sum.FileBytesDone = sum.Files+p.Files, sum.FileBytes+p.FileBytes, sum.FileBytesDone+p.FileBytesDone
		sum.PostCopy, sum.Disconnected = sum.PostCopy || p.PostCopy, sum.Disconnected || p.Disconnected
	}
	return sum
}

func sumPostCopy(each []migrate.PostCopy) (sum migrate.PostCopy) {
	for _, p := range each {
		sum.MissingPages, sum.Pages = sum.MissingPages+p.MissingPages, sum.Pages+p.Pages
		sum.Bytes, sum.WireBytes = sum.Bytes+p.Bytes, sum.WireBytes+p.WireBytes
		sum.MS, sum.Lost, sum.Disconnected = max(sum.MS, p.MS), cmp.Or(sum.Lost, p.Lost), sum.Disconnected || p.Disconnected
	}
	return sum
}
