// Package localagent tells the commands on a host whether its agent is stopped, starting or ready.
//
// The agent [Publish]es its state in a file beside its socket and holds a lock on that file, so a crashed agent's
// state is never believed. Before the agent has run that far, [Query] asks systemd whether it is about to.
// Any goroutine may query; a [Publisher] belongs to one.
package localagent
