// Package agent is the daemon that runs on every host. It inspects processes, carries out the coordinators'
// commands through the migration engine, and reports the outcomes. This package only assembles the parts:
//
//	coordinator ──gRPC──▶ rpc ──▶ session ──▶ engine ──▶ workload, local, worker ──▶ process
//	coordinator ◀──gRPC── uplink ◀──┤  └─▶ network, journal
//	other agent ◀──TLS──▶ transport ┘
//	operator ──Unix socket──▶ uplink ──HTTP──▶ coordinator
//
// They are in agent/internal; DESIGN.md gives the reasons. Commands are accepted only from coordinators, and page
// connections only from the agent that a reservation names.
package agent
