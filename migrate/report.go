package migrate

import (
	"net/netip"
	"time"
)

// A Report is the document that `migratectl move --json` and `show --json`
// print and that the HTTP API serves. Field names are part of the contract;
// times are milliseconds, sizes are bytes.
type Report struct {
	ID         string         `json:"id"`
	PID        int            `json:"pid"`
	Command    string         `json:"command,omitempty"`
	From       string         `json:"from"`
	To         string         `json:"to"`
	ToPID      int            `json:"to_pid,omitempty"` // by which the destination knows the process; 0: it is PID
	By         string         `json:"by,omitempty"`     // who has asked for it
	State      State          `json:"state"`
	Settled    bool           `json:"settled"`          // nothing is left to do or undo on either side
	Awaits     []string       `json:"awaits,omitempty"` // hosts that have yet to carry the decision out
	Reason     string         `json:"reason"`
	Advice     string         `json:"advice,omitempty"` // set if the downtime exceeded its target
	Ended      bool           `json:"ended,omitempty"`  // at the source: of an aborted migration, by itself or by somebody
	Blockers   []Finding      `json:"blockers"`
	Warnings   []Finding      `json:"warnings"`
	Addresses  []netip.Prefix `json:"addresses"` // service addresses that move with the process
	Rounds     []Round        `json:"rounds"`
	DowntimeMS float64        `json:"downtime_ms"`
	// LongestStopMS and StoppedMS are the longest stop of the process and the sum of all: the freeze, and the brief ones before it.
	LongestStopMS float64            `json:"longest_stop_ms,omitempty"`
	StoppedMS     float64            `json:"stopped_ms,omitempty"`
	EstimateMS    float64            `json:"estimate_ms,omitempty"` // of the downtime, when the freeze began
	FastPath      FastPath           `json:"fast_path,omitzero"`    // an older source does not report it
	TotalMS       float64            `json:"total_ms"`
	Bytes         uint64             `json:"bytes"`      // page content, uncompressed
	WireBytes     uint64             `json:"wire_bytes"` // what crossed the network for it
	PhasesMS      map[string]float64 `json:"phases_ms"`
	Created       time.Time          `json:"created"`
	Options       Options            `json:"options"`
	Terms         Terms              `json:"terms,omitzero"`
	Progress      *Progress          `json:"progress,omitempty"` // of a running migration only
	// FastPathMisses says why processes were dumped in full.
	FastPathMisses []FastPathMiss `json:"fast_path_misses,omitempty"`
	// Incomplete says that the process runs on the destination, but has lost the state that Reason lists.
	Incomplete bool `json:"incomplete,omitempty"`
	// PassedOn are connections that have moved and whose packets still come to another host, and streams whose other ends
	// have not moved.
	PassedOn []PassedOn `json:"passed_on,omitempty"`
}

// PassedOn are TCP connections at an address that a host keeps: it passes on what comes for them. Streams are
// standard ones of processes that have left the host: it relays them.
type PassedOn struct {
	Host        string `json:"host"`
	To          string `json:"to"`
	Connections int    `json:"connections"`
	Streams     int    `json:"streams,omitempty"`
}

// A Round is one pass of pre-copy, or the last one, made while frozen.
type Round struct {
	N         int     `json:"n"`
	Pages     uint64  `json:"pages"`
	Bytes     uint64  `json:"bytes"`
	WireBytes uint64  `json:"wire_bytes"`
	MS        float64 `json:"ms"`
	Frozen    bool    `json:"frozen,omitempty"`    // the last round
	Throttle  int     `json:"throttle,omitempty"`  // percentage of the time for which auto-converge stopped the process
	PostCopy  bool    `json:"post_copy,omitempty"` // sent after the switch-over
}

// Progress is what a running migration does at this moment. It is never
// written to the log.
type Progress struct {
	Round          int     `json:"round"`
	RoundPages     uint64  `json:"round_pages"` // to send in this round
	RoundSent      uint64  `json:"round_sent"`  // of these, sent
	Bytes          uint64  `json:"bytes"`
	WireBytes      uint64  `json:"wire_bytes"`
	RateBytes      float64 `json:"rate_bytes"`                // page content a second
	DirtyRateBytes float64 `json:"dirty_rate_bytes"`          // written by the process a second
	EstimateMS     float64 `json:"estimate_ms"`               // downtime if it were frozen now
	Files          uint64  `json:"files,omitempty"`           // that are carried
	FileBytes      uint64  `json:"file_bytes,omitempty"`      // of their content, counting rewritten parts again
	FileBytesDone  uint64  `json:"file_bytes_done,omitempty"` // of these, copied
	Throttle       int     `json:"throttle,omitempty"`        // as in Round
	PostCopy       bool    `json:"post_copy,omitempty"`       // the process runs on the destination, and the round is its missing pages
	Disconnected   bool    `json:"disconnected,omitempty"`    // in post-copy: no pages can arrive, so threads that need one wait
	SearchedFiles  uint64  `json:"searched_files,omitempty"`  // in preflight: by the storage plan
}

// Keys of Report.PhasesMS. The first three are wall time from the start of a
// migration; the others add up to the downtime.
const (
	PhasePreflight = "preflight"
	PhasePrecopy   = "precopy"
	PhaseStop      = "stop"     // threads stopped, last changes found
	PhaseDump      = "dump"     // kernel state read, group frozen
	PhaseTransfer  = "transfer" // last pages and state on their way
	PhaseRestore   = "restore"  // the destination builds everything
	PhaseDecide    = "decide"   // promise, decision in the log, order to resume
	PhaseResume    = "resume"   // group thawed
)

// A Process is one process as `ps` and `check` show it.
type Process struct {
	PID           int    `json:"pid"`
	PPID          int    `json:"ppid"`
	Command       string `json:"command"`
	UID           int    `json:"uid"`
	State         string `json:"state"` // one letter, as in /proc/PID/stat
	Threads       int    `json:"threads"`
	ResidentBytes uint64 `json:"resident_bytes"`
	Sockets       int    `json:"sockets"`
	Host          string `json:"host"`
	Migration     string `json:"migration,omitempty"` // the one it is in
	// Workload names the container or unit whose main process it is, such as container/web or unit/nginx.service.
	Workload string `json:"workload,omitempty"`
	// Group names the group of the container whose init it is, such as project/shop or pod/web.
	Group string `json:"group,omitempty"`
	// PartOf names the container or unit that it runs in, whether or not it is the main process.
	PartOf string `json:"part_of,omitempty"`
	// Role is empty for an ordinary process.
	Role Role `json:"role,omitempty"`
	// Start tells it from others that have had its PID: clock ticks since the boot (starttime, proc_pid_stat(5)); 0: unknown.
	Start uint64 `json:"-"`
}

// A Check is the answer to "can it move?".
type Check struct {
	Movable  bool      `json:"movable"`
	Blockers []Finding `json:"blockers"`
	Warnings []Finding `json:"warnings"`
	Tree     []Process `json:"tree"`
	Objects  []Object  `json:"objects"`
	// Storage is the storage plan of a container or unit.
	Storage []DataPlace `json:"storage,omitempty"`
	// Policies are the names of those that apply.
	Policies []string `json:"policies,omitempty"`
	// Placement is what was found of the hosts, if any would do.
	Placement []Candidate `json:"placement,omitempty"`
	// ServedAddresses are service addresses that the tree alone serves through a wildcard listener. A drain migrates them with it.
	ServedAddresses []netip.Addr `json:"served_addresses,omitempty"`
	// AmbiguousAddresses are service addresses that wildcard listeners of both this tree and another one may serve.
	AmbiguousAddresses []netip.Addr `json:"ambiguous_addresses,omitempty"`
}

// A Host is one host as `hosts` shows it.
type Host struct {
	Name        string  `json:"name"`
	Address     string  `json:"address"`
	Status      string  `json:"status"` // alive, suspect, dead, left
	Kernel      string  `json:"kernel"`
	CPUs        int     `json:"cpus"`
	MemoryBytes uint64  `json:"memory_bytes"`
	FreeBytes   uint64  `json:"free_bytes"`
	Load1       float64 `json:"load1"`
	Agent       string  `json:"agent"` // its version
	Migrations  int     `json:"migrations"`
	Labels      Labels  `json:"labels,omitempty"`
	// Unschedulable says that no process moves there: it is drained.
	Unschedulable bool `json:"unschedulable"`
}
