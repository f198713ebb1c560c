package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"path"
	"regexp"
	"strings"

	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/migrate"
)

// The journal is a directory with one file for each session:
//
//	STATE_DIR/agent.lock                    held by the agent that runs
//	STATE_DIR/migrations/ID-source.json     an entry
//	STATE_DIR/migrations/ID-target.json
//	STATE_DIR/inspections/ID.json           a plan of the engine
//	STATE_DIR/streams/NAME.json             what is relayed: see package relay
//	STATE_DIR/addresses.json                service addresses: see serviceAddresses
//	STATE_DIR/hold                          of tests: see hold
//
// Entries of another boot are thrown away.
type journal struct {
	store Store
	where string // it is, for people
	boot  string
	close func() error
}

const (
	sessionsDir    = "migrations"
	inspectionsDir = "inspections"
	streamsDir     = "streams"
)

// A phase is how far a session has come. It says what an agent that starts
// again has to do with it.
type phase string

const (
	phaseRunning   phase = "running"  // source: it may give up by itself, and does when it starts again
	phasePromised  phase = "promised" // source: only the log decides
	phaseReserved  phase = "reserved" // destination: nothing depends on the shell yet
	phasePrepared  phase = "prepared" // destination: only the log decides
	phaseOver      phase = "over"     // Outcome says how
	journalVersion       = 1
)

// An entry is what has to be remembered of a session.
type entry struct {
	Version   int             `json:"version"`
	Boot      string          `json:"boot"`
	Migration string          `json:"migration"`
	Epoch     uint64          `json:"epoch"`
	Side      migrate.Side    `json:"side"`
	PIDs      []int           `json:"pids"` // that nobody else may migrate meanwhile
	Peer      string          `json:"peer"` // the other host
	Phase     phase           `json:"phase"`
	Plan      json.RawMessage `json:"plan,omitempty"`      // of the engine
	Addresses []netip.Prefix  `json:"addresses,omitempty"` // service addresses that go along
	PostCopy  *postCopyEntry  `json:"post_copy,omitempty"` // nil in pre-copy mode

	// Alone: no coordinator knows of it, as it is a checkpoint, or made of one. Committed
	// is what the log would say: COMMIT, or else ABORT.
	Alone     bool `json:"alone,omitempty"`
	Committed bool `json:"committed,omitempty"`

	// Of a destination that is prepared: CLOCK_BOOTTIME then, in nanoseconds.
	PreparedAt int64 `json:"prepared_at,omitempty"`

	// Of a source that has promised, or is over.
	Measured migrate.Measured `json:"measured"`

	// Of one that is over.
	Outcome    migrate.Outcome    `json:"outcome,omitempty"`
	Reason     string             `json:"reason,omitempty"`
	Blockers   []migrate.Finding  `json:"blockers,omitempty"`
	Rehearsed  bool               `json:"rehearsed,omitempty"`
	Lost       string             `json:"lost,omitempty"`
	DowntimeMS float64            `json:"downtime_ms,omitempty"`
	PhasesMS   map[string]float64 `json:"phases_ms,omitempty"`
	Announced  bool               `json:"announced,omitempty"` // the log had a decision by then
}

// idPattern keeps the names of migrations usable as file names.
var idPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$`)

func (e *entry) file() string { return path.Join(sessionsDir, e.Migration+"-"+string(e.Side)+".json") }

// write keeps an entry.
func (j *journal) write(e *entry) error {
	e.Version, e.Boot = journalVersion, j.boot
	return j.replace(e.file(), e)
}

// remove forgets an entry.
func (j *journal) remove(e *entry) error { return j.forget(e.file()) }

// replace writes a file of the journal.
func (j *journal) replace(name string, content any) error {
	data, err := json.Marshal(content)
	if err == nil {
		err = j.store.Write(name, data)
	}
	if err != nil {
		return fmt.Errorf("writing the journal: %w", err)
	}
	return nil
}

func (j *journal) forget(name string) error {
	if err := j.store.Remove(name); err != nil {
		return fmt.Errorf("removing from the journal: %w", err)
	}
	return nil
}

// files reads all files of a directory of the journal, by their names.
func (j *journal) files(dir string) (map[string][]byte, error) {
	listed, err := fs.ReadDir(j.store, dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, j.unreadable(dir, err)
	}
	all := make(map[string][]byte, len(listed))
	for _, f := range listed {
		name := path.Join(dir, f.Name())
		if strings.HasSuffix(name, atomicfile.PartialSuffix) { // the agent died before it counted
			if err := j.forget(name); err != nil {
				return nil, err
			}
			continue
		}
		if all[name], err = fs.ReadFile(j.store, name); err != nil {
			return nil, j.unreadable(name, err)
		}
	}
	return all, nil
}

func (j *journal) unreadable(name string, err error) error {
	return fmt.Errorf("reading the journal: %s: %w", path.Join(j.where, name), err)
}

// read returns all entries of this boot. One that cannot be read is an error:
// there may be a frozen process behind it.
func (j *journal) read() ([]entry, error) {
	found, err := j.files(sessionsDir)
	if err != nil {
		return nil, err
	}
	var entries []entry
	for name, data := range found {
		var e entry
		if err := json.Unmarshal(data, &e); err != nil {
			return nil, j.unreadable(name, err)
		}
		switch {
		case e.Boot != j.boot:
			if err := j.forget(name); err != nil {
				return nil, err
			}
		case e.Version != journalVersion || !idPattern.MatchString(e.Migration) || e.file() != name || !e.Phase.of(e.Side):
			return nil, j.unreadable(name, fmt.Errorf("not a valid version %d entry", journalVersion))
		default:
			entries = append(entries, e)
		}
	}
	return entries, nil
}

// of reports whether a session of that side can be in phase p.
func (p phase) of(side migrate.Side) bool {
	switch p {
	case phaseRunning, phasePromised:
		return side == migrate.SideSource
	case phaseReserved, phasePrepared:
		return side == migrate.SideTarget
	case phaseOver:
		return side == migrate.SideSource || side == migrate.SideTarget
	}
	return false
}

// A planEntry is what has to be remembered of a look at a process, or of a stream.
type planEntry struct {
	Boot string          `json:"boot"`
	Plan json.RawMessage `json:"plan"`
}

func (j *journal) inspection(id string) string { return path.Join(inspectionsDir, id+".json") }

func (j *journal) writeInspection(id string, plan json.RawMessage) error {
	return j.replace(j.inspection(id), planEntry{Boot: j.boot, Plan: plan})
}

func (j *journal) removeInspection(id string) error { return j.forget(j.inspection(id)) }

// readInspections returns the plans of inspections of this boot that were not
// removed, by their ids.
func (j *journal) readInspections() (map[string]json.RawMessage, error) {
	return j.plans(inspectionsDir)
}

var _ relay.Journal = (*journal)(nil)

// WriteStream keeps what package relay has to know of a stream.
func (j *journal) WriteStream(name string, content any) error {
	plan, err := json.Marshal(content)
	if err != nil {
		return fmt.Errorf("writing the journal: %w", err)
	}
	return j.replace(path.Join(streamsDir, name+".json"), planEntry{Boot: j.boot, Plan: plan})
}

// RemoveStream forgets it.
func (j *journal) RemoveStream(name string) error {
	return j.forget(path.Join(streamsDir, name+".json"))
}

// Streams are those that were not removed.
func (j *journal) Streams() (map[string]json.RawMessage, error) { return j.plans(streamsDir) }

// plans reads a directory of them, by their names.
func (j *journal) plans(dir string) (map[string]json.RawMessage, error) {
	found, err := j.files(dir)
	if err != nil {
		return nil, err
	}
	plans := make(map[string]json.RawMessage)
	for name, data := range found {
		var e planEntry
		if err := json.Unmarshal(data, &e); err != nil {
			return nil, j.unreadable(name, err)
		}
		if e.Boot != j.boot {
			if err := j.forget(name); err != nil {
				return nil, err
			}
			continue
		}
		plans[strings.TrimSuffix(path.Base(name), ".json")] = e.Plan
	}
	return plans, nil
}
