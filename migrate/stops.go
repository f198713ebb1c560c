package migrate

// Keys of Measured.PhasesMS that are not phases. They travel in that map, which every release passes on
// unchanged, and a report shows them in fields of their own.
const (
	KeyLongestEarlierStop = "longest_earlier_stop" // before the freeze
	KeyEarlierStops       = "earlier_stops"        // the sum of those stops
	KeyEstimate           = "estimate"             // of the downtime, when the freeze began
)

// CodeDowntimeLimit says that reading the state takes longer than a strict migration allows.
const CodeDowntimeLimit Code = "downtime-limit"

// SplitStops fills LongestStopMS, StoppedMS and EstimateMS from DowntimeMS and those keys, which it
// removes from PhasesMS. The report must own that map.
func (r *Report) SplitStops() {
	if earlier, measured := r.PhasesMS[KeyEarlierStops]; measured { // an older source does not
		r.LongestStopMS, r.StoppedMS = max(r.PhasesMS[KeyLongestEarlierStop], r.DowntimeMS), earlier+r.DowntimeMS
	}
	r.EstimateMS = r.PhasesMS[KeyEstimate]
	for _, key := range []string{KeyLongestEarlierStop, KeyEarlierStops, KeyEstimate} {
		delete(r.PhasesMS, key)
	}
}
