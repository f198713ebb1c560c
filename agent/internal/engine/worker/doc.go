// Package worker implements the engine contract in a child process of the agent, for a container or systemd unit.
//
// The engine works with the paths, network and IPC objects of its own process, from many goroutines. A worker
// therefore starts inside the workload's network and IPC namespaces, and in a private copy of its mount namespace
// that has the host's /proc and /sys. Symbolic links in the workload's files cannot lead it to the host's other files.
//
//	agent: Sender, Receiver ── calls, both ways ──── worker: package local ── ptrace ── workload
//	                        └─ page stream, proxied ─┘
//
// A worker keeps no journal and talks to no other host: it calls back for both, and to change the host's nftables
// tables. It dies with the agent, so a crash leaves the same state as for a plain process. If it dies
// alone, the call that ends the migration starts another, which recovers from the last plan.
package worker
