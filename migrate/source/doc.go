// Package source is the source's half of a migration: it takes the memory and
// the state of a running process, and of all below it, to a destination, and
// either gives them up or leaves them as if nothing had happened.
//
// # Flow
//
//	Start     quick checks; nothing is done to the process
//	Run   1   ◀─ Welcome                                                 (run.go, replies.go)
//	      2   a control group of its own, for the freeze; dirty tracking (tree.go, stop.go)
//	          and baselines of the settings                              (proof.go)
//	      3   rounds while it runs: Layout, pages ─▶ Placed              (rounds.go, lanes.go)
//	          until the rest fits the downtime that is allowed           (package precopy)
//	      4   the freeze: stop, prove or dump, release locks, freeze,    (freeze.go)
//	          last Layout and pages, State ─▶ Prepared
//	      5   the promise: from here on the source cannot abort by itself. If the migration
//	          is armed, the destination commits on receiving it; otherwise the log decides
//	Dispose   ABORT did not come: forward late signals, kill             (dispose.go, signals.go)
//	Resume    undo everything, from wherever it is                       (resume.go, recover.go)
//
// # Parts
//
// A [Migration] only sequences these, which never call back:
//
//	processTree       cgroup membership, stops, injected calls, file locks
//	precopy.Memory    the pages of each round
//	traffic.Network   packet holds and forwarding
//	stream            the page connection and its lanes
//	signalForwarder   signals that arrive during the freeze
//
// # What keeps the process safe
//
// A [Plan] of what is to be undone is handed to [Config].Save before each step
// that needs it, so that [Host.Recover] can undo it after the agent's death.
// The control group is frozen before ptrace stops the tree: should the agent die
// within these microseconds, the tree stays frozen and does not see its system
// calls interrupted (package parasite). The exception is in slices.go.
//
//	                 group      threads          agent dies
//	pre-copy         thawed     run              it runs on
//	stop             frozen     being seized     frozen, Recover and Resume
//	dump             thawed     ptrace-stopped   it runs on; Resume takes out what was left in it
//	last round       frozen     ptrace-stopped   frozen, Recover and Resume
//
// A process whose settings are proven needs no injected calls, unless it holds record locks or
// leases. It stays frozen throughout, and ptrace stops most of its threads only at the decision.
//
// # Threads
//
// A [Host] may be used from any goroutine. Of a [Migration] one method runs at a
// time; they wait for each other. To end Run early, cancel its context, then
// call Resume.
package source
