package session

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/internal/faultpoint"
	"github.com/pagurus-project/pagurus/migrate"
)

// A phase tells a restarted agent what to do with a session.
type phase string

const (
	phaseRunning  phase = "running"  // source: abort
	phasePromised phase = "promised" // source: wait for the decision
	phaseReserved phase = "reserved" // destination: abort
	phasePrepared phase = "prepared" // destination: wait for the decision
	phaseOver     phase = "over"     // report the outcome

	journalVersion = 1
)

var phasesOf = map[migrate.Side][]phase{
	migrate.SideSource: {phaseRunning, phasePromised, phaseOver},
	migrate.SideTarget: {phaseReserved, phasePrepared, phaseOver},
}

// An entry is the journalled state of a session. It is a stored format.
type entry struct {
	Version   int             `json:"version"`
	Boot      string          `json:"boot"`
	Migration string          `json:"migration"`
	Epoch     uint64          `json:"epoch"`
	Side      migrate.Side    `json:"side"`
	PIDs      []int           `json:"pids"` // no other session may use them
	Peer      string          `json:"peer"` // the other host
	Phase     phase           `json:"phase"`
	Plan      json.RawMessage `json:"plan,omitempty"`      // the engine's
	Addresses []netip.Prefix  `json:"addresses,omitempty"` // the service addresses that migrate
	PostCopy  *postCopyEntry  `json:"post_copy,omitempty"` // nil in pre-copy mode
	Detour    bool            `json:"detour,omitempty"`    // this host's end of it may be open

	// Standalone marks a checkpoint or restore, which no coordinator knows. Committed is its decision; the default is to abort.
	Standalone bool `json:"alone,omitempty"`
	Committed  bool `json:"committed,omitempty"`

	// Engaged is set once the source has converged, or the destination has its connection. Every armed session has it.
	// HoldsPromise says that the destination has committed without the coordinator.
	Engaged      bool `json:"engaged,omitempty"`
	HoldsPromise bool `json:"holds_promise,omitempty"`

	PreparedAt int64            `json:"prepared_at,omitempty"` // destination: CLOCK_BOOTTIME, in nanoseconds
	Measured   migrate.Measured `json:"measured"`              // source: set with the promise, and at the end

	// The remaining fields are set in phaseOver.
	Outcome      migrate.Outcome    `json:"outcome,omitempty"`
	Reason       string             `json:"reason,omitempty"`
	Blockers     []migrate.Finding  `json:"blockers,omitempty"`
	Rehearsed    bool               `json:"rehearsed,omitempty"`
	Lost         string             `json:"lost,omitempty"`
	DowntimeMS   float64            `json:"downtime_ms,omitempty"`
	PhasesMS     map[string]float64 `json:"phases_ms,omitempty"`
	Acknowledged bool               `json:"announced,omitempty"` // the coordinator has decided, so no report is needed

	// Cgroups contain the thawed processes on a destination. They are set for as long as watchForFence needs the session.
	Cgroups []string `json:"cgroups,omitempty"`
	Fenced  bool     `json:"fenced,omitempty"` // the migration has ended without this host
}

// idPattern keeps migration IDs usable as file names.
var idPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$`)

func (e *entry) file() string {
	return path.Join(journal.Sessions, e.Migration+"-"+string(e.Side)+".json")
}

func (e *entry) write(j *journal.Journal) error {
	e.Version, e.Boot = journalVersion, j.Boot
	return j.Write(e.file(), e)
}

// readEntries returns the entries of this boot.
func readEntries(j *journal.Journal) (entries []entry, err error) {
	files, err := journal.ReadAll(j, journal.Sessions, func(e entry) string { return e.Boot })
	for name, e := range files {
		if e.Version != journalVersion || !idPattern.MatchString(e.Migration) || e.file() != name || !slices.Contains(phasesOf[e.Side], e.Phase) {
			return nil, j.Unreadable(name, fmt.Errorf("not a valid version %d entry", journalVersion))
		}
		entries = append(entries, e)
	}
	return entries, err
}

// Fault points at which tests can stop an agent, with the state of the migration's record at each.
const (
	holdInspecting = "inspecting" // source, PREFLIGHT: before the inspection
	holdReserving  = "reserving"  // destination, PREFLIGHT: before the skeleton exists
	holdCopying    = "copying"    // source, PRECOPY: pages have been sent
	holdStopped    = "stopped"    // source: frozen or stopped by ptrace, which is not reported yet
	holdBuilt      = "built"      // destination, FROZEN: the restore is complete
	holdPromising  = "promising"  // source, PREPARED: before the promise
	holdPromised   = "promised"   // source, PREPARED: the promise is journalled but not sent
	holdCommitting = "committing" // destination, COMMITTED: before any step of the commit
	holdArriving   = "arriving"   // destination, COMMITTED: the service addresses are added
	holdDisposing  = "disposing"  // source, COMMITTED: the process runs on the destination
	holdPostCopy   = "post-copy"  // source, COMMITTED: waiting for the last page to arrive

	// The journal does not record the following steps. A restarted agent repeats them.
	holdAnnounced = "announced" // destination: the sockets are enabled, the process is still frozen
	holdRan       = "ran"       // destination: the process runs
	holdDisposed  = "disposed"  // source: the frozen copy is gone
	holdResuming  = "resuming"  // source: aborted, still frozen
	holdResumed   = "resumed"   // source: running again, ARP/NDP may still be suppressed
	holdReleasing = "releasing" // destination: aborted, the skeleton still exists
	holdRecovered = "recovered" // either: a restarted agent has recovered the engine's state
)

// hold stops the agent if the file STATE_DIR/hold names the point.
func (t *Table) hold(point string) { faultpoint.Hold(t.journal.Store, point) }

// endedAfterCommit reports whether the outcome is one that only a commit leads to.
func (e *entry) endedAfterCommit() bool {
	return e.Outcome == migrate.OutcomeRunning || e.Outcome == migrate.OutcomeNeverRan || e.Outcome == migrate.OutcomeDisposed
}
