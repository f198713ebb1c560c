// Package postcopy transfers the pages that a process lacks after it has started
// to run on the destination.
//
//	source                       destination
//	frozen copy ─► Server ◄─── requests ──── Pager ◄─ faults, events ─ keeper ◄─ userfaultfd
//	                      ──── pages ──────►       ── UFFDIO_COPY ─────────────► process
//
// The destination pulls, so the [Server] has no state and any connection can
// replace any other. A page is named by its address at the switch-over, its origin.
//
// # A missing page never reads as zero
//
// That would happen if the last descriptor of a userfaultfd were closed, or an event
// about a moved page were forgotten. A keeper process therefore holds the descriptors,
// reads every message for the agent and logs it. While no agent runs, threads that need
// a page wait, and the next agent replays the log. If the keeper and the agent both
// die, the kernel kills the process (see keeper.go).
//
// Events are read only while no page is being placed. The kernel refuses to place
// pages while an event is unread, so pages are always placed by an up-to-date map.
// Threads may report their calls out of order; batch.go deals with that.
//
// All methods may be called from any goroutine.
package postcopy
