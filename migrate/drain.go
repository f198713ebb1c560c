package migrate

import (
	"fmt"
	"net/netip"
	"slices"
	"time"
)

// A Drain empties a host. As long as there is one, in whatever state, no process moves there.
type Drain struct {
	ID    string     `json:"id"` // of its last beginning
	Host  string     `json:"host"`
	By    string     `json:"by"` // who has asked for it
	State DrainState `json:"state" enum:"running,done,expired,marked,undone"`
	Since time.Time  `json:"since"`
	// Deadline is when it gives up what is not decided; zero: never.
	Deadline time.Time `json:"deadline,omitzero"`
	// MaxParallel is how many of its migrations there are at a time.
	MaxParallel int `json:"max_parallel" minimum:"0" maximum:"1000"`
	// To are the hosts to choose from; empty: all.
	To []string `json:"to,omitempty"`
	// Require are labels that they have to have.
	Require  Labels  `json:"require,omitempty"`
	Priority int     `json:"priority,omitempty" minimum:"-100" maximum:"100"`
	Options  Options `json:"options,omitzero"`
	// Waiting is what keeps it from going on, if that is not its own migrations.
	Waiting string `json:"waiting,omitempty"`
	// Found is how many trees it has taken up, of MaxDrainedTrees at most. Overflows says that it has left more than those unlooked at.
	Found     int  `json:"found" minimum:"0" maximum:"500"`
	Overflows bool `json:"overflows,omitempty"`
	// Migrations is how many it has asked for.
	Migrations int `json:"migrations" minimum:"0"`
	// Trees are what it has found there, and is still there or has moved.
	Trees []DrainedTree `json:"trees"`

	Wait bool `json:"wait,omitempty" doc:"Keep running until the host forwards no connections and relays no streams"`
	// KeepBoot is the opposite of Options.TransferBoot, because a drain transfers by default.
	KeepBoot bool `json:"keep_boot,omitempty" doc:"Leave migrated units enabled on the host, instead of enabling them on their destinations"`
	// SafeToReboot and Remaining are stored when the drain is done. GET requests refresh them unless the drain is running.
	SafeToReboot bool       `json:"safe_to_reboot,omitempty" doc:"No workload, forwarded connection or relayed stream depends on the host, and its boot starts no second copy. State done alone does not imply this"`
	Remaining    *Remaining `json:"remaining,omitempty" doc:"What is left on the host; absent while the drain is running"`
	// Findings are not stored: GET /v1/drains/{host} reads them from the migration records.
	Findings []TreeFindings `json:"findings,omitempty" doc:"Blockers and warnings of each tree's last migration"`
	// Warnings are not stored either.
	Warnings []Finding `json:"warnings,omitempty" doc:"Options of the drain that have no effect"`
	// Departures are stored apart from the drain, and outlast it.
	Departures []Departure `json:"departures,omitempty" doc:"Only in the response to an undrain: the trees that left during any drain of the host and have not migrated since"`
}

// A Departure is a tree that has left a drained host, by the drain or by a move.
type Departure struct {
	Migration string `json:"migration"`
	To        string `json:"to"`
	PID       int    `json:"pid" doc:"PID on the destination"`
	Command   string `json:"command"`
	Workload  string `json:"workload,omitempty"`
	Private   bool   `json:"private,omitempty" doc:"The tree has a private PID namespace on the destination"`
	// Options are those of the migration. WithAddresses lists every address that migrated.
	Options Options `json:"options,omitzero"`
}

// A PlannedTree is what a drain would do with a tree.
type PlannedTree struct {
	Process
	Why         string    `json:"why,omitempty" doc:"Why the drain would not try to migrate the tree"`
	Restartable bool      `json:"restartable,omitempty" doc:"A policy lets a reboot stop the tree"`
	Options     Options   `json:"options,omitzero" doc:"Options of its migration, with its own addresses and directories"`
	Blockers    []Finding `json:"blockers,omitempty" doc:"Addresses and directories that cannot be assigned"`
	Cohort      int       `json:"cohort,omitempty" doc:"The same number for trees that need each other, and go to one host"`
	With        int       `json:"with,omitempty" doc:"PID of the tree whose migration includes this one"`
	Local       bool      `json:"local,omitempty" doc:"Only programs of the same host can reach its listeners"`
}

// Remaining is what is left on a drained host.
type Remaining struct {
	Processes   int            `json:"processes" doc:"Processes other than those of the base system, logins and restartable trees"`
	Connections int            `json:"connections" doc:"Connections that the host forwards to migrated processes"`
	Streams     int            `json:"streams" doc:"Standard streams that the host relays for migrated processes"`
	Addresses   []netip.Prefix `json:"addresses,omitempty" doc:"Service addresses that the host still owns"`
	Error       string         `json:"error,omitempty" doc:"Why the host could not be queried; the counts are then unknown"`
	Blockers    []Finding      `json:"blockers,omitempty" doc:"Second copies that a boot would start, and service addresses that a migrated workload needs"`
	Restartable []string       `json:"restartable,omitempty" doc:"Workloads that a reboot would stop, as a policy allows"`
}

// SafeToReboot reports whether nothing depends on the host. A service address that no workload needs does not.
func (r Remaining) SafeToReboot() bool {
	return r.Error == "" && r.Processes+r.Connections+r.Streams+len(r.Blockers) == 0
}

// TreeFindings are the blockers and warnings that a move of one tree would print.
type TreeFindings struct {
	PID       int          `json:"pid"`
	Command   string       `json:"command"`
	Migration string       `json:"migration,omitempty"`
	Blockers  []Finding    `json:"blockers,omitempty"`
	Warnings  []Finding    `json:"warnings,omitempty"`
	Addresses []netip.Addr `json:"addresses,omitempty" doc:"Service addresses that migrate with the tree"`

	Incomplete bool `json:"incomplete,omitempty" doc:"The tree has moved, but lost the state that a warning lists"`
}

// DrainAddresses returns the service addresses that a drain migrates with the checked tree. It returns blockers if an address
// may belong to the tree but cannot be taken, because migrating without it could cut off the tree's clients.
func (c Check) DrainAddresses(pid int, host string, o Options) (take []netip.Addr, blockers []Finding) {
	undecided, why := c.AmbiguousAddresses, "another process listens on all addresses too"
	if o.Unprivileged() {
		undecided, why = slices.Concat(undecided, c.ServedAddresses), "a user-restricted drain does not migrate addresses"
	}
	for _, a := range undecided {
		hint := fmt.Sprintf("if it does, run \"migratectl move %d --from %s --to any --with-address %v\"; if no process does, remove the address; then drain again", pid, host, a)
		blockers = append(blockers, Findingf(CodeAddressStays, hint, "process %d may serve service address %v, but %s", pid, a, why))
	}
	if len(blockers) > 0 {
		return nil, blockers
	}
	return c.ServedAddresses, nil
}

// MaxDrainedTrees bounds a drain, which is written into the replicated log as a whole at each step, whatever its host may list.
const MaxDrainedTrees = 500

// DrainState is how far a drain is.
type DrainState string

// The states of a drain.
const (
	DrainRunning DrainState = "running"
	DrainDone    DrainState = "done"    // all has left that can
	DrainExpired DrainState = "expired" // the deadline has come first
	DrainMarked  DrainState = "marked"  // nothing was to be moved
	DrainUndone  DrainState = "undone"  // it is no more; only the answer to that request says so
)

// A DrainedTree is a process of a drained host with all that are below it.
type DrainedTree struct {
	PID     int       `json:"pid"`
	Command string    `json:"command"`
	State   TreeState `json:"state" enum:"waiting,moving,moved,stays"`
	// Migration is the last of the Attempts to move it, To and ToPID are of that.
	Migration string `json:"migration,omitempty"`
	Attempts  int    `json:"attempts,omitempty"`
	To        string `json:"to,omitempty"`
	ToPID     int    `json:"to_pid,omitempty"`
	// Why it stays, or has so far.
	Why string `json:"why,omitempty"`
	// Start distinguishes the process from a later one with the same PID; see [Process].
	Start uint64 `json:"start,omitempty"`
	// Workload names the container or unit that the tree belongs to.
	Workload string `json:"workload,omitempty"`
	// Restartable says that a policy lets a reboot stop the tree.
	Restartable bool `json:"restartable,omitempty"`
	// Incomplete says that the tree has moved, but lost state; see [Report].
	Incomplete bool `json:"incomplete,omitempty"`
	// Cohort and Local are as in [PlannedTree].
	Cohort int  `json:"cohort,omitempty"`
	Local  bool `json:"local,omitempty"`
}

// TreeState is what a drain has made of a tree.
type TreeState string

// The states of a tree in a drain.
const (
	TreeWaiting TreeState = "waiting"
	TreeMoving  TreeState = "moving"
	TreeMoved   TreeState = "moved"
	TreeStays   TreeState = "stays"
)

// Count is how many trees are in a state.
func (d Drain) Count(state TreeState) (n int) {
	for _, t := range d.Trees {
		if t.State == state {
			n++
		}
	}
	return n
}
