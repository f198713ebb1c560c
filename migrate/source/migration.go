package source

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/postcopy"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/internal/network/traffic"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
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
	Relays kind.Relays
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
	o := c.Options // a workload can have more directories than a user may name
	o.LeaveDirectories = nil
	for _, dir := range c.Options.CarryDirectories {
		if o.CarryDirectories = []string{dir}; o.Validate() != nil {
			break
		}
	}
	return o.Validate()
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

// A Migration is one attempt to move a process away. It sequences its parts, which
// share the attempt. Only the steps of the workload call back.
type Migration struct {
	mu sync.Mutex // one method at a time; guards everything but gauges
	*attempt
	tree      processTree
	memory    *precopy.Memory
	storage   storage
	databases databases
	network   traffic.Network
	stream    stream
	signals   signalForwarder
	downtime  downtime

	converge convergence
	suspects suspects
	server   *postcopy.Server // nil in pre-copy mode; not guarded, as it never changes

	phase    phase
	promised bool // only the log may decide from now on; remains set in later phases
	early    bool // connections were considered for pre-staging
	resumed  Resumed
	caught   time.Time // when a recovered tree was first stopped
	left     time.Time // when leaving the cgroup was first tried

	gauges gauges
}

// A phase says how far the end of a migration has come. It never decreases, even
// if an operator reverses a decision.
type phase int

const (
	phaseActive   phase = iota
	phaseResuming       // Resume was called
	phaseKilling        // Dispose has begun to kill the tree
	phaseOver           // resumed or disposed of
)

func newMigration(a *attempt, group groupSet) *Migration {
	m := &Migration{attempt: a}
	a.workload = stepsOf(m)
	m.network.Config = traffic.Config{
		Tree: &a.processes, Dump: a.dump, Addresses: a.config.Addresses, DropConnections: a.config.Options.DropConnections,
		Plan: &a.plan, Save: a.save, Lose: a.lose,
		TimeWaits: a.host.timeWaits, Orphans: a.host.orphans, Deferred: a.host.deferred,
		Background: func(do func(context.Context) error) {
			a.host.inBackground(func() error { return do(a.host.alive) })
		},
	}
	m.memory = precopy.New(precopy.Config{Tracker: a.host.tracker, Checkpoint: a.plan.Checkpoint, SendAhead: m.stream.sendAhead})
	m.tree = processTree{attempt: a, memory: m.memory, group: group, grouped: a.plan.Group != "", stopTouching: func() {}}
	m.signals = signalForwarder{attempt: a, stream: &m.stream}
	m.gauges.measured.PhasesMS = make(map[string]float64)
	return m
}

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
	if findings := h.refuseRoots(&c); len(findings) > 0 {
		return nil, fmt.Errorf("%v", findings[0])
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	remembered, err := h.recallDirectories(&c)
	if err != nil {
		return nil, err
	}
	group, err := h.groupsFor(ctx, &c)
	if err != nil {
		return nil, err
	}
	p, err := tracee.Open(c.PID)
	if err != nil {
		return nil, err
	}
	m := newMigration(&attempt{
		host: h, config: c,
		plan: Plan{
			Migration: c.Migration, Epoch: c.Epoch, Checkpoint: c.Checkpoint,
			Processes: []PlanProcess{{PID: c.PID, StartTime: p.Start}},
		},
		processes: tracee.Tree{p},
		dump:      h.newDump(c.Options.Consent()),
	}, group)
	ns.NoteNamespace(m.dump, c.PID)
	m.dump.Root = c.PID
	if err := m.workload.prepareDump(); err != nil {
		return nil, errors.Join(err, p.Close())
	}
	m.storage.remembered = remembered
	m.dump.Addresses, m.dump.Directories, m.dump.CarryLimits = c.Addresses, c.Options.CarryDirectories, c.Options.CarryLimits && !c.Checkpoint
	m.dump.CarryFiles = c.Options.CarryFiles != migrate.CarryNone
	m.dump.Checkpoint, m.dump.GoesOn = c.Checkpoint, c.Options.Rehearse
	m.dump.DropConnections, m.dump.Verify = c.Options.DropConnections, c.Options.Verify
	m.dump.With = c.Options.With
	m.dump.Syslog, m.dump.UnixSockets = c.Options.Syslog, c.Options.UnixSockets
	m.dump.SetStreams(kind.Streams{Migration: c.Migration, Stdio: c.Options.Stdio, Relays: c.Relays})
	m.preparePostCopy()
	m.gauges.pace = precopy.Pace{
		Allowed: c.Options.MaxDowntime, MaxRounds: c.Options.MaxRounds,
		Fixed: time.Duration(h.fixed.Load()),
	}
	return m, nil
}

// groupPrefix begins the names of our control groups.
const groupPrefix = "pagurus-"

// A BlockedError says that the process has got something since preflight that
// cannot be moved.
type BlockedError struct{ Blockers []migrate.Finding }

func (e *BlockedError) Error() string { return "cannot migrate the process: " + e.Blockers[0].String() }
