package agent

import "github.com/pagurus-project/pagurus/internal/faultpoint"

// The points of a migration at which an agent can be held. Each of the first is an instant at
// which the record is in one state for certain.
const (
	holdInspecting = "inspecting" // source: PREFLIGHT, the process has not been looked at
	holdReserving  = "reserving"  // destination: PREFLIGHT, there is no shell yet
	holdCopying    = "copying"    // source: PRECOPY, pages have crossed
	holdStopped    = "stopped"    // source: FROZEN, by ptrace alone, which the record does not say yet
	holdBuilt      = "built"      // destination: FROZEN, everything has crossed
	holdPromising  = "promising"  // source: PREPARED, nothing is promised
	holdPromised   = "promised"   // source: PREPARED and promised, which nobody else knows
	holdCommitting = "committing" // destination: COMMITTED, it does not run yet
	holdArriving   = "arriving"   // destination: likewise, but the service addresses are here
	holdDisposing  = "disposing"  // source: COMMITTED, it runs at the destination

	// Of these the journal says nothing: who takes over does the step again.
	holdAnnounced = "announced" // destination: COMMITTED, its sockets live, and it does not run yet
	holdRan       = "ran"       // destination: COMMITTED, it runs
	holdDisposed  = "disposed"  // source: COMMITTED, the copy here is gone
	holdResuming  = "resuming"  // source: given up, and it does not run yet
	holdResumed   = "resumed"   // source: likewise, but it runs, and its addresses may be silent
	holdReleasing = "releasing" // destination: given up, the shell is still there
	holdRecovered = "recovered" // either: an agent that has started again has taken hold of what it found
)

// hold stops this agent if the file STATE_DIR/hold names the point.
func (j *journal) hold(point string) { faultpoint.Hold(j.store, point) }
