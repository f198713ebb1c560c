// Package worker runs one half of the engine for a container or systemd unit, in a child process of the agent.
//
// The engine works with the paths, network and IPC objects of its own process, from many goroutines. A worker
// therefore starts inside the workload's network and IPC namespaces, and in a private copy of its mount namespace
// that has the host's /proc and /sys. Symbolic links in the workload's files cannot lead it to the host's other files.
//
//	agent ── calls, both ways ──── worker ── ptrace ── workload
//	  └───── page stream, proxied ───┘
//
// A worker keeps no journal and talks to no other host: it calls back for both, and to change the host's nftables
// tables. It dies with the agent, so a crash leaves the same state as for a plain process.
// A [Worker] may be used from any goroutine.
package worker
