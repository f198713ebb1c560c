package migrate

import (
	"maps"
	"slices"
	"strings"
)

// Keys of Measured.PhasesMS that are not phases. They travel in that map, which every release passes on
// unchanged, and a report shows them in fields of their own.
const (
	KeyLongestEarlierStop = "longest_earlier_stop" // before the freeze
	KeyEarlierStops       = "earlier_stops"        // the sum of those stops
	KeyEstimate           = "estimate"             // of the downtime, when the freeze began
	KeyProven             = "proven_processes"     // see FastPath
	KeyDumped             = "dumped_processes"
)

// FastPath counts how the freeze has read the processes.
type FastPath struct {
	Proven int `json:"proven"` // their settings were proven unchanged
	Dumped int `json:"dumped"` // in full
}

// A FastPathMiss is one cause of a full dump, and the first process that had it.
type FastPathMiss struct {
	PID   int    `json:"pid"`   // on the source
	Cause string `json:"cause"` // continues "process PID", as in "called clone3"
}

// A miss travels as the key keyMiss + Cause, with the PID as its value. Coordinators accept 50 keys of 64 bytes.
const (
	keyMiss   = "miss: "
	maxMisses = 8
)

// AddMisses adds the first few distinct causes to a Measured.PhasesMS.
func AddMisses(phases map[string]float64, misses []FastPathMiss) {
	room := maxMisses - len(MissesIn(phases))
	for _, m := range misses {
		if _, known := phases[keyMiss+m.Cause]; !known && room > 0 {
			phases[keyMiss+m.Cause] = float64(m.PID)
			room--
		}
	}
}

// MissesIn returns what AddMisses has added, ordered by cause.
func MissesIn(phases map[string]float64) (misses []FastPathMiss) {
	for _, key := range slices.Sorted(maps.Keys(phases)) {
		if cause, ok := strings.CutPrefix(key, keyMiss); ok {
			misses = append(misses, FastPathMiss{int(phases[key]), cause})
		}
	}
	return misses
}

// CodeDowntimeLimit says that reading the state takes longer than a strict migration allows.
const CodeDowntimeLimit Code = "downtime-limit"

// SplitStops fills LongestStopMS, StoppedMS, EstimateMS, FastPath and FastPathMisses from DowntimeMS and those keys, which it
// removes from PhasesMS. The report must own that map.
func (r *Report) SplitStops() {
	if earlier, measured := r.PhasesMS[KeyEarlierStops]; measured { // an older source does not
		r.LongestStopMS, r.StoppedMS = max(r.PhasesMS[KeyLongestEarlierStop], r.DowntimeMS), earlier+r.DowntimeMS
	}
	r.EstimateMS = r.PhasesMS[KeyEstimate]
	r.FastPath = FastPath{Proven: int(r.PhasesMS[KeyProven]), Dumped: int(r.PhasesMS[KeyDumped])}
	r.FastPathMisses = MissesIn(r.PhasesMS)
	maps.DeleteFunc(r.PhasesMS, func(key string, _ float64) bool { return strings.HasPrefix(key, keyMiss) })
	for _, key := range []string{KeyLongestEarlierStop, KeyEarlierStops, KeyEstimate, KeyProven, KeyDumped} {
		delete(r.PhasesMS, key)
	}
}
