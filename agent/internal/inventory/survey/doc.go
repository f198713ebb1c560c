// Package survey tells a drain what a host's processes are. [Classify] separates the base system and logins from workloads, and
// notes the container or unit of each process. [Addresses] and [Directories] report which processes use them.
//
// Units are identified by cgroup, so the result does not depend on an answer from systemd. The package only reads: it never
// stops a process or duplicates a descriptor. A process that exits meanwhile is left out, and any other failure is an error.
// Its functions may be called from any goroutine.
package survey
