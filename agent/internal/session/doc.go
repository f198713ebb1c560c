// Package session runs this host's side of each migration, checkpoint and restore, and recovers them after a crash.
//
//	source        running ──▶ promised ──▶ over (resumed or disposed)
//	destination   reserved ─▶ prepared ──▶ over (released or running)
//
// A session is one side of one attempt. Apart from post-copy, only its own goroutine calls the engine. An RPC records
// what is wanted and waits for the result, so a repeated command, or one from two leaders, is carried out once. A second
// goroutine reports to the coordinators, so an unreachable coordinator delays nothing else.
//
// Before it is promised or prepared, a session may abort by itself. From then on it waits for a decision, however long
// that takes. In an armed migration the destination commits on the source's promise, unless a coordinator has revoked the
// migration there first (armed.go). Every other decision is the coordinator's. Each change of phase is journalled first,
// and the package never kills or resumes a process that is not in the journal.
//
// Any goroutine may call a [Table]. Errors meant for coordinators are gRPC statuses.
// Lock order: Table.mu before session.mu. Neither is held while sending, or in an engine call other than Measured.
package session
