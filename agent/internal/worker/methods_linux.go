package worker

import (
	"net/netip"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// Methods of a worker on the source. They correspond to those of package source.
const (
	Inspect  Method[Outgoing, Inspection]  = "inspect"
	Begin    Method[Outgoing, None]        = "begin" // Start, or Recover if there is a plan
	Run      Method[Endpoints, None]       = "run"
	Measured Method[None, source.Measured] = "measured"
	Resume   Method[None, source.Resumed]  = "resume"
	Dispose  Method[None, string]          = "dispose"
)

// Methods of a worker on the destination. They correspond to those of package target.
const (
	Reserve Method[Incoming, Reservation] = "reserve" // or Recover, if there is a plan
	Receive Method[Endpoints, None]       = "receive"
	Commit  Method[None, target.Ran]      = "commit"
	Release Method[None, None]            = "release"
)

// finish lets a worker complete its background work, after which it exits.
const finish Method[None, None] = "finish"

// Methods of the agent. They correspond to the callbacks in the engine's configuration.
const (
	Save        Method[[]byte, None]                    = "save"
	Live        Method[string, bool]                    = "live"
	AwaitFreeze Method[time.Duration, None]             = "await-freeze"
	Progress    Method[migrate.Progress, None]          = "progress"
	Frozen      Method[bool, None]                      = "frozen" // false: thawed for another attempt
	Promise     Method[source.Measured, None]           = "promise"
	Retire      Method[None, None]                      = "retire"
	Translate   Method[[]forward.Flow, []image.Tracked] = "translate"
	PlanForward Method[[]netip.Addr, None]              = "plan-forward"
	Forward     Method[None, None]                      = "forward"
	Expect      Method[[]image.Tracked, []netip.Addr]   = "expect" // the NAT entries of an arriving container
	Prepared    Method[None, None]                      = "prepared"
	Announce    Method[None, None]                      = "announce"
)

// Setup is what both halves need. Paths are the host's.
type Setup struct {
	Migration string
	Options   migrate.Options
	Plan      []byte // of the engine, to recover from
	Keep      string // directory for the workload's records that survive a reboot
	Advertise netip.Addr
}

// Outgoing configures a worker on the source.
type Outgoing struct {
	Preflight *source.Preflight
	Setup
	Epoch       uint64
	PID         int
	Addresses   []netip.Prefix // service addresses
	AwaitFreeze bool
	Workload    image.Workload
	Upper       string
	Streams     [][2]uint64
}

// An Inspection is a source.Inspection in a form that gob preserves.
type Inspection struct {
	Preflight          *source.Preflight
	Tree               []migrate.Process
	Blockers, Warnings []migrate.Finding
	Objects            []migrate.Object
	FDs                map[int]int // by object; gob drops a pointer to zero
	Inventory          []byte
}

// Incoming configures a worker on the destination.
type Incoming struct {
	Setup
	Groups, State string // as for target.New
	Inventory     []byte
	InventoryRead time.Time
	Placeholder   int
	Fresh         []string
	// Addresses are those of a container's network, the one of its interface first.
	Addresses []netip.Prefix
}

// A Reservation is the result of Reserve.
type Reservation struct {
	PID                int
	Blockers, Warnings []migrate.Finding
}

// Endpoints are the addresses of the page connection that the agent proxies.
type Endpoints struct{ Local, Remote netip.AddrPort }
