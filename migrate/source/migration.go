package source

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
	"github.com/pagurus-project/pagurus/migrate/wire"
	"github.com/pagurus-project/pagurus/pageserver"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// Config says what is to be moved.
type Config struct {
	Migration string // names the control group; no path separators
	Epoch     uint64
	PID       int
	Options   migrate.Options
	// Addresses are the service addresses that go along; of an inspection, those of
	// the host, from which Inspect chooses.
	Addresses []netip.Prefix
	// Checkpoint says that the destination keeps what it gets for a copy: the tree goes on here, or ends here
	// with Dispose, and to its peers it is as if nothing had been read.
	Checkpoint bool
	// Relays carry what flows through pipes that others have an end of; nil: nobody does.
	Relays resource.Relays
	// Live reports whether a migration, or a look at a process, has its hands on processes of this host; nil: none has.
	Live func(migration string) bool
	// AwaitFreeze is called once, with the downtime that is to be expected, when it is first time to freeze, and returns when that may be
	// done. The process runs meanwhile, and more rounds follow. nil: nobody is asked.
	AwaitFreeze func(ctx context.Context, estimate time.Duration) error
	// Save keeps the plan by which a later Recover undoes what was done. It is
	// called again before each step that has to be undone.
	Save func(Plan) error
}

func (c *Config) validate() error {
	if c.Migration == "" || filepath.Base(c.Migration) != c.Migration {
		return fmt.Errorf("migration ID %q is not a valid cgroup name", c.Migration)
	}
	if c.Save == nil {
		return errors.New("no function is configured to save the undo journal")
	}
	return c.Options.Validate()
}

// Events is who is told of a migration while Run runs.
type Events interface {
	// Progress is called a few times a second, from another goroutine.
	Progress(migrate.Progress)
	// Frozen is called right after the process was stopped for good. It must
	// not block.
	Frozen()
	// Unfrozen is called when it goes on after that, to be stopped once more.
	Unfrozen()
	// Promise is called when the destination is prepared and before Run returns
	// without an error. Its error must mean that nothing was promised.
	Promise(Measured) error
}

// Measured is what a migration has cost so far.
type Measured struct {
	Rounds    []migrate.Round
	PhasesMS  map[string]float64 // by the keys of migrate.Report
	Downtime  time.Duration      // from the first thread stopped to the arrival of the state
	Bytes     uint64             // page content, uncompressed
	WireBytes uint64
}

// A Migration is one attempt to move a process away.
type Migration struct {
	host      *Host
	config    Config
	recovered bool // no more is known than the plan says

	mu        sync.Mutex // one method at a time; guards everything below
	plan      Plan
	group     freezer.Group
	grouped   bool            // the group may exist
	ending    []int           // who could not join the group any more
	births    *freezer.Births // nil: they cannot be counted
	lives     lives           // when the tree was looked at
	unseen    int             // processes that may have written to shared memory before they were tracked, or ended
	processes []*process
	dump      *resource.TreeDump
	objects   []*object // in the order of the image
	memory    *memory
	storage   storage

	conn     net.Conn
	sender   *pageserver.Sender
	streamed uint32              // rounds of it
	ahead    pageserver.Counters // of the present round: what has crossed before its layout
	trip     time.Duration       // to the destination and back
	// otherKernel says that the destination may have another vDSO.
	otherKernel bool

	hold       *hold.Hold // nil: there is none
	begun      chan begun // of it, while that goes on beside something else; nil otherwise
	closing    bool       // the program has closed connections just before the freeze
	connected  bool       // a freeze has found a connection at an address that stays, which was too brief to be seen before
	forwarding *hold.Hold // what became of it
	staying    *hold.Hold // for connections at addresses that stay; nil: there are none
	passing    bool       // what comes for them is passed on
	doors      resource.Doors
	guests     []forward.Flow // of them, those that nobody has accepted
	queued     []forward.Flow // all connections in accept queues that migrate

	resuming bool                // the process runs on here, or is about to
	early    bool                // connections were sent ahead of the freeze, if there are many
	waiting  *image.AcceptQueues // what waited in listeners, and was accepted for the destination

	image    *image.Image // taken at the freeze
	sums     *wire.Verify // of all memory, since it stands still; nil: not yet
	repairs  int          // how often pages were sent again
	last     bool         // the freeze is not tried again
	frozen   time.Time    // when the first thread was stopped for good; zero: none was
	still    bool         // all threads were
	promised bool
	over     bool // resumed or disposed of
	resumed  Resumed
	caught   time.Time // of one that was recovered: when its processes were first stopped
	left     time.Time // when its control group was first to be left
	killing  bool      // it is being disposed of

	signalled  chan bool // says whether the destination has delivered late signals; closed when it says nothing any more
	signalsDue time.Time // by when it should have; zero: none were sent

	gauges gauges
}

// gauges are what others may look at while the migration runs.
type gauges struct {
	mu       sync.Mutex
	measured Measured
	pace     pace
	round    uint32 // the present one
	stream   uint32 // which that is of the sender's
	pages    uint64 // that it has to carry
}

// Measured tells what the migration has cost so far. It may be called at any time.
func (m *Migration) Measured() Measured {
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	c := m.gauges.measured
	c.Rounds, c.PhasesMS = slices.Clone(c.Rounds), maps.Clone(c.PhasesMS)
	return c
}

// spent notes how long a phase took.
func (m *Migration) spent(phase string, took time.Duration) {
	m.gauges.mu.Lock()
	defer m.gauges.mu.Unlock()
	m.gauges.measured.PhasesMS[phase] += milliseconds(took)
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// bootClock is a clock that goes on while the machine sleeps and that the next
// agent will read too.
func bootClock() (int64, error) {
	var now unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now)
	return now.Nano(), err
}

// Start checks that the process is there. Nothing is done to it yet.
func (h *Host) Start(ctx context.Context, c Config) (*Migration, error) {
	c.Options = c.Options.WithDefaults()
	if err := c.validate(); err != nil {
		return nil, err
	}
	if findings := h.refuse(c.PID, c.Options); len(findings) > 0 {
		return nil, fmt.Errorf("%v", findings[0])
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	var group freezer.Group
	err := h.apart(ctx, &c, c.PID, func(now freezer.Group) error {
		group = origin(now).Child(groupPrefix + c.Migration)
		return nil
	})
	if err != nil {
		return nil, err
	}
	p, err := openProcess(c.PID)
	if err != nil {
		return nil, err
	}
	m := &Migration{
		host: h, config: c,
		plan: Plan{
			Migration: c.Migration, Epoch: c.Epoch, Checkpoint: c.Checkpoint,
			Processes: []PlanProcess{{PID: c.PID, StartTime: p.start}},
		},
		group:     group,
		processes: []*process{p},
		dump:      h.newDump(c.Options.AllowDegraded),
		memory:    &memory{processes: make(map[pageserver.SpaceID]*process), objects: make(map[pageserver.SpaceID]*object)},
	}
	m.dump.NoteNamespace(c.PID)
	m.dump.Addresses, m.dump.Directories, m.dump.CarryLimits = c.Addresses, c.Options.CarryDirectories, c.Options.CarryLimits && !c.Checkpoint
	m.dump.CarryFiles = c.Options.CarryFiles != migrate.CarryNone
	m.dump.Checkpoint, m.dump.GoesOn = c.Checkpoint, c.Options.Rehearse
	m.dump.DropConnections = c.Options.DropConnections
	m.dump.Syslog, m.dump.UnixSockets = c.Options.Syslog, c.Options.UnixSockets
	m.dump.SetStreams(resource.Streams{Migration: c.Migration, Stdio: c.Options.Stdio, Relays: c.Relays})
	m.gauges.measured.PhasesMS = make(map[string]float64)
	m.gauges.pace = pace{
		allowed: c.Options.MaxDowntime, maxRounds: c.Options.MaxRounds,
		fixed: time.Duration(h.fixed.Load()),
	}
	return m, nil
}

// groupPrefix begins the names of our control groups.
const groupPrefix = "pagurus-"

func (m *Migration) save() error {
	if err := m.config.Save(m.plan); err != nil {
		return fmt.Errorf("saving the undo journal: %w", err)
	}
	return nil
}

func (m *Migration) pids() []int {
	all := make([]int, len(m.processes))
	for i, p := range m.processes {
		all[i] = p.pid
	}
	return all
}

// blocked turns blockers that were found after preflight into an error.
func (m *Migration) blocked() error {
	if len(m.dump.Blockers) == 0 {
		return nil
	}
	return &BlockedError{slices.Compact(slices.Clone(m.dump.Blockers))}
}

// A BlockedError says that the process has got something since preflight that
// cannot be moved.
type BlockedError struct{ Blockers []migrate.Finding }

func (e *BlockedError) Error() string { return "cannot migrate the process: " + e.Blockers[0].String() }
