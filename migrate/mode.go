package migrate

import (
	"errors"
	"fmt"
	"time"
)

// Mode says when a process's memory is transferred.
type Mode string

const (
	ModePreCopy  Mode = "pre-copy"  // all of it before the switch-over
	ModeHybrid   Mode = "hybrid"    // as ModePreCopy while that converges, and the rest after the switch-over
	ModePostCopy Mode = "post-copy" // as little as possible before the switch-over
)

// Lazy reports whether the process may run on the destination before all of its memory has arrived.
func (m Mode) Lazy() bool { return m == ModeHybrid || m == ModePostCopy }

// DefaultMaxThrottle is the default, and the maximum, of [Options.MaxThrottle].
const DefaultMaxThrottle = 99

// PhasePostCopy is the key of Report.PhasesMS for the time from the thaw to the arrival of the last page. It is not downtime.
const PhasePostCopy = "postcopy"

func validateMode(m Mode, maxThrottle int) error {
	var errs []error
	if m != "" && m != ModePreCopy && !m.Lazy() {
		errs = append(errs, fmt.Errorf("invalid mode %q: must be pre-copy, hybrid or post-copy", m))
	}
	if maxThrottle < 0 || maxThrottle > DefaultMaxThrottle {
		errs = append(errs, fmt.Errorf("maximum throttle %d%% must be between 1%% and %d%%", maxThrottle, DefaultMaxThrottle))
	}
	return errors.Join(errs...)
}

// boundMode applies a policy's mode. Pre-copy is enforced, because the other modes can lose the process.
func boundMode(requested, policy Mode) Mode {
	if requested == "" || policy == ModePreCopy {
		return policy
	}
	return requested
}

// missedDowntime explains a migration that succeeded but exceeded its downtime target. It returns "" for any other.
func (r Record) missedDowntime() string {
	allowed := r.Options.WithDefaults().MaxDowntime
	if r.State != StateDone && r.State != StateRehearsed || r.Measured.DowntimeMS <= Milliseconds(allowed) {
		return ""
	}
	took := time.Duration(r.Measured.DowntimeMS * float64(time.Millisecond)).Round(100 * time.Microsecond)
	text := fmt.Sprintf("the downtime of %v exceeded --max-downtime %v", took, allowed)
	var memoryMS float64
	for _, round := range r.Measured.Rounds {
		if round.Frozen {
			memoryMS += round.MS
		}
	}
	switch memoryMS = max(memoryMS, r.Measured.PhasesMS[PhaseTransfer]); {
	case memoryMS < r.Measured.DowntimeMS/4:
		return text + "; little of it was spent copying memory, so --auto-converge and --mode hybrid would not shorten it much"
	case r.Options.Mode.Lazy():
		return text + "; shared memory, locked memory and carried files are copied before the thaw, which only --auto-converge shortens"
	case r.Options.AutoConverge:
		return text + " despite --auto-converge; raise --max-throttle or --max-rounds, or use --mode hybrid"
	}
	return text + "; --auto-converge slows the process until its memory can be copied in time, and --mode hybrid copies the rest after the switch-over"
}

// PostCopy is the progress or the outcome of the transfer after the switch-over.
type PostCopy struct {
	MissingPages uint64  `json:"missing_pages"`
	Pages        uint64  `json:"pages"` // that have arrived
	Bytes        uint64  `json:"bytes"`
	WireBytes    uint64  `json:"wire_bytes"`
	MS           float64 `json:"ms"`                     // since the thaw
	Lost         string  `json:"lost,omitempty"`         // why the process was killed
	Disconnected bool    `json:"disconnected,omitempty"` // the destination has no connection to the source
}
