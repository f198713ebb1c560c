// Package engine is the contract between the agent's sessions and the migration engine. It has three implementations:
//
//	local       runs packages migrate/source and migrate/target in the calling process
//	worker      runs local in a child process, inside the namespaces of a container or unit
//	workload    chooses between those two, and adds the steps of the workload's manager
//
// Each step that changes the host first saves a plan. After a crash, Recover continues from the last plan.
package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// A Sender migrates process trees away from this host.
type Sender interface {
	// Inspect describes a process tree. It may stop the tree briefly, and leaves it unchanged.
	// Until it returns, the last saved plan undoes everything, as for a migration.
	Inspect(ctx context.Context, c SourceConfig) (Inspection, error)
	// Start creates a migration without touching the process.
	Start(ctx context.Context, c SourceConfig) (Outgoing, error)
	// Recover continues the migration of an earlier agent from its last plan.
	Recover(ctx context.Context, plan json.RawMessage, save func(plan json.RawMessage) error) (Outgoing, error)
}

// A Source is the Sender of a whole host.
type Source interface {
	Sender
	// Sweep removes what finished migrations of an earlier agent have left. The arguments are the
	// plans of the unfinished outgoing migrations, and the IDs of the unfinished incoming ones.
	Sweep(leaving []json.RawMessage, arriving []string) error
}

// An Inspection is the source's preflight result.
type Inspection struct {
	Tree     []migrate.Process
	Blockers []migrate.Finding
	Warnings []migrate.Finding
	Objects  []migrate.Object // without their classes
	// Inventory is what the destination must provide. It is nil if it is unknown.
	Inventory *image.Image

	// Only a container or unit has the remaining fields.
	Storage     []migrate.DataPlace
	StoragePlan []byte
	NeedsRelay  bool // nothing was inspected; see StorageLink.CanRelay
}

// SourceConfig configures an inspection or an outgoing migration.
type SourceConfig struct {
	Migration string
	Epoch     uint64
	PID       int
	Options   migrate.Options
	// Addresses are the service addresses that migrate. For an inspection they are all of this host's.
	Addresses []netip.Prefix
	// Checkpoint says that the destination only stores a copy. The process continues here, or ends with Dispose.
	Checkpoint bool
	Storage    StorageLink
	// Relays forward the standard streams whose other end stays here.
	Relays *relay.Host
	// Live reports whether a migration or inspection is still working on processes of this host.
	Live func(migration string) bool
	// AwaitFreeze blocks until the process may be frozen for the estimated time. It may be nil.
	AwaitFreeze func(ctx context.Context, estimate time.Duration) error
	// Save journals the undo plan. It is called before each step that the plan undoes.
	Save func(plan json.RawMessage) error
}

// An Outgoing is a migration away from this host. One goroutine at a time calls it.
type Outgoing interface {
	// Run transfers the process until the destination is prepared. It returns nil with the process frozen and,
	// unless the migration is a rehearsal, promised. After an error, call Resume. A recovered migration cannot Run.
	Run(ctx context.Context, conn net.Conn, events SourceEvents) error
	// Measured returns the figures so far. Any goroutine may call it.
	Measured() migrate.Measured
	// Resume undoes everything and lets the process continue here. It may be called in any state, and again after an error.
	Resume(ctx context.Context) (Resumed, error)
	// Dispose kills the frozen copy once the process runs on the destination. It may be called again after an error.
	// lost describes any state that has not followed the process.
	Dispose(ctx context.Context) (lost string, err error)
}

// SourceEvents are the callbacks of Run. None may block for long.
type SourceEvents interface {
	Progress(p migrate.Progress)
	// Frozen is called when the final freeze has begun.
	Frozen()
	// Unfrozen is called when the process is thawed for another attempt.
	Unfrozen()
	// Promise is called when the destination is prepared. Once it has returned nil, only the
	// coordinator can decide the outcome. An error aborts the migration.
	Promise(m migrate.Measured) error
}

// Resumed is the result of Resume.
type Resumed struct {
	KilledAtSource bool          // the process was killed while it was frozen
	Ended          bool          // it had exited by itself
	Lost           string        // describes state that the process no longer has
	Downtime       time.Duration // from the first thread stopped to the last one resumed; zero if it was never frozen
	PhasesMS       map[string]float64
}

// A BlockedError says that the process has acquired state since preflight that cannot migrate.
type BlockedError struct {
	Blockers []migrate.Finding
	err      error
}

// Blocked returns a [BlockedError] with the text of err.
func Blocked(blockers []migrate.Finding, err error) error { return &BlockedError{blockers, err} }

func (b *BlockedError) Error() string { return b.err.Error() }
func (b *BlockedError) Unwrap() error { return b.err }

// A Receiver restores process trees on this host.
type Receiver interface {
	// Reserve creates the skeleton. With blockers or an error, nothing is left behind.
	Reserve(ctx context.Context, c TargetConfig) (shell Incoming, blockers, warnings []migrate.Finding, err error)
	// Recover continues with the skeleton of an earlier agent, from its last plan.
	Recover(ctx context.Context, plan json.RawMessage, save func(plan json.RawMessage) error) (Incoming, error)
}

// A Target is the Receiver of a whole host.
type Target interface {
	Receiver
	// Check compares an inventory with this host and changes nothing.
	Check(ctx context.Context, inventory *image.Image, o migrate.Options) (blockers, warnings []migrate.Finding, err error)
}

// TargetConfig configures an incoming migration.
type TargetConfig struct {
	Migration string
	Epoch     uint64
	Inventory *image.Image
	// InventoryRead is when the source read the inventory's clocks, by this host's monotonic clock and without the transit time.
	InventoryRead time.Time
	Options       migrate.Options
	Relays        *relay.Host                      // as in SourceConfig
	Save          func(plan json.RawMessage) error // likewise
}

// An Incoming is a migration to this host. One goroutine at a time calls it.
type Incoming interface {
	// PID is the host's ID of the root process. It is not valid after Recover.
	PID() int
	// Receive restores the process from the page stream, calls prepared, and then tells the source. Signals that the source
	// forwards later are received in the background, until the connection ends or Release is called. After an error, call Release.
	Receive(ctx context.Context, conn net.Conn, prepared func() error) error
	// Commit lets the process run, and calls announce when clients may be directed to this host.
	// It may be called again after an error, also by a later agent.
	Commit(ctx context.Context, announce func()) (Ran, error)
	// Release removes the skeleton. It may be called in any state, and again after an error.
	// Once the process has run, it returns [ErrThawed].
	Release(ctx context.Context) error
}

// ErrThawed says that a process cannot be released. Commit finishes its migration.
var ErrThawed = errors.New("cannot remove the process: it has already run on this host")

// Ran is the result of Commit.
type Ran struct {
	// NeverRan attests that the skeleton is gone, and that none of its threads executed an instruction of the program.
	NeverRan bool
	Detail   string
	Downtime time.Duration // from the source's last message to the last thread resumed; zero if it is unknown
	PhasesMS map[string]float64
	Cgroups  []string // the directories of the cgroups in which the processes were thawed
}

// A MemoryServer is an [Outgoing] that supports post-copy.
type MemoryServer interface {
	// ServeMemory answers requests for pages until the destination reports the outcome, and closes
	// the connection. It runs beside the other methods, and may be called again after an error.
	ServeMemory(ctx context.Context, conn net.Conn) (migrate.PostCopy, error)
	// HandOver does the part of Dispose that cannot wait for the last page, and reports whether
	// any page was left to post-copy. It may be repeated.
	HandOver(ctx context.Context) (withheld bool, err error)
}

// A MemoryFetcher is a [Target] that supports post-copy. Any goroutine may call it, also for a migration of an earlier agent.
type MemoryFetcher interface {
	// FetchMemory requests pages until post-copy is over, and closes the connection.
	FetchMemory(ctx context.Context, migration string, conn net.Conn) error
	// AwaitMemory returns the state of post-copy when that is over or ctx has ended.
	AwaitMemory(ctx context.Context, migration string) (migrate.PostCopy, error)
	// AbandonMemory kills the process if it still lacks pages.
	AbandonMemory(migration string, why error) error
	// ForgetMemory does the same and removes the state.
	ForgetMemory(migration string) error
}

// DecodePlan decodes a saved plan.
func DecodePlan[P any](data json.RawMessage) (p P, err error) {
	if err := json.Unmarshal(data, &p); err != nil {
		return p, fmt.Errorf("decoding the undo journal: %w", err)
	}
	return p, nil
}

// memberSeparator continues the convention of hostnet.MigrationOf.
const memberSeparator = ".m"

// MemberID returns the name under which the engine of one container of a group knows a migration.
func MemberID(migration string, member int) string {
	if member == 0 || migration == "" {
		return migration
	}
	return fmt.Sprint(migration, memberSeparator, member)
}

// MigrationOf undoes MemberID.
func MigrationOf(id string) string {
	migration, _, _ := strings.Cut(id, memberSeparator)
	return migration
}
