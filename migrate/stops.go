package migrate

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

// CodeDowntimeLimit says that reading the state takes longer than a strict migration allows.
const CodeDowntimeLimit Code = "downtime-limit"

// SplitStops fills LongestStopMS, StoppedMS, EstimateMS and FastPath from DowntimeMS and those keys, which it
// removes from PhasesMS. The report must own that map.
func (r *Report) SplitStops() {
	if earlier, measured := r.PhasesMS[KeyEarlierStops]; measured { // an older source does not
		r.LongestStopMS, r.StoppedMS = max(r.PhasesMS[KeyLongestEarlierStop], r.DowntimeMS), earlier+r.DowntimeMS
	}
	r.EstimateMS = r.PhasesMS[KeyEstimate]
	r.FastPath = FastPath{Proven: int(r.PhasesMS[KeyProven]), Dumped: int(r.PhasesMS[KeyDumped])}
	for _, key := range []string{KeyLongestEarlierStop, KeyEarlierStops, KeyEstimate, KeyProven, KeyDumped} {
		delete(r.PhasesMS, key)
	}
}
