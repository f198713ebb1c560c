package agent

import (
	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/inventory"
	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/agent/internal/network"
)

// The engine contract. Package agent/internal/engine documents it.
type (
	Source        = engine.Source
	SourceConfig  = engine.SourceConfig
	SourceEvents  = engine.SourceEvents
	Inspection    = engine.Inspection
	Outgoing      = engine.Outgoing
	BlockedError  = engine.BlockedError
	Resumed       = engine.Resumed
	MemoryServer  = engine.MemoryServer
	Target        = engine.Target
	TargetConfig  = engine.TargetConfig
	Incoming      = engine.Incoming
	Ran           = engine.Ran
	MemoryFetcher = engine.MemoryFetcher
)

type (
	// Addresses configures service addresses on the host.
	Addresses = network.Devices
	// Detours keeps routed addresses reachable while their routes move.
	Detours = network.Detours
	// A Detour is that of one migration.
	Detour = network.Detour
	// Guests manages forwarded connections.
	Guests = network.Guests
	// A Connection is a TCP connection. Local is the end that has migrated.
	Connection = network.Connection
	// PassedOn are the connections of one migration whose packets this host forwards.
	PassedOn = network.PassedOn
	// A Store keeps the journal's files for as long as the host is up.
	Store = journal.Store
	// Timing holds the agent's timeouts and intervals.
	Timing = daemon.Timing
)

// DefaultTiming is for hosts on one network.
func DefaultTiming() Timing { return daemon.DefaultTiming() }

// HostAddresses returns the Addresses of the calling process's host.
func HostAddresses() Addresses { return network.HostDevices{} }

// HostGuests returns the Guests of the calling process's host.
func HostGuests() Guests { return network.HostGuests{} }

// OwnDaemon reports whether a process is part of Pagurus.
func OwnDaemon(pid int) bool {
	_, own := inventory.OwnDaemon(pid)
	return own
}
