package source

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/dirty"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/marks"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/process/tracee"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/orphan"
	"github.com/pagurus-project/pagurus/tcprepair/timewait"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// HostConfig says on which host migrations start.
type HostConfig struct {
	// CgroupRoot is where the cgroup v2 hierarchy is mounted; empty: to be found.
	CgroupRoot string
	// Own reports whether a process is the agent's own or another daemon of
	// ours, which are not to be moved.
	Own func(pid int) bool
	// NoFastPath has every freeze dump all state through ptrace, instead of proving it unchanged.
	NoFastPath bool
	// Managed is nil unless the Host migrates one container or unit.
	Managed *Managed
}

// A Host is what all migrations that leave this host share.
type Host struct {
	config  HostConfig
	image   image.Host
	readers kind.Readers
	digests *kind.Digests
	stale   stale.Store
	ledger  stale.Ledger // the directories that processes arrived with
	// Slow says why flags of mappings have to be read from smaps, or all memory has
	// to be compared, either of which makes freezes of large processes longer, or
	// why relative time-outs start over; nil: none of it is so.
	Slow error

	// Both are needed for the fast path.
	snapshots *kstate.SnapshotReader
	calls     *marks.Layout

	timeWaits *timewait.Lister      // nil: this kernel does not show them
	orphans   *orphan.Reader        // nil: likewise, and they are waited for
	deferred  *acceptqueue.Deferred // nil: likewise

	tracker     dirty.Kind
	losesWrites bool // soft-dirty bits do, which are what there is (package dirty)

	joining sync.Mutex // held while a process is put into the control group of a migration

	// What goes on for a while after a migration has ended, until alive ends.
	background sync.WaitGroup
	alive      context.Context
	stop       context.CancelFunc
	mu         sync.Mutex
	failed     error // guarded by mu

	// Preflights needs attention only if a process is inspected by one Host and migrated by another.
	Preflights Preflights

	fixed atomic.Int64 // what a freeze costs beside its pages, as learned; nanoseconds
}

// What a freeze is taken to cost beside its pages: before one has been seen,
// and at most. One slow freeze must not keep all later ones from being tried.
const (
	fixedAtFirst = 5 * time.Millisecond
	fixedAtMost  = 20 * time.Millisecond
)

// New looks at the machine. Its error says what the machine lacks.
func New(ctx context.Context, config HostConfig) (*Host, error) {
	h := &Host{config: config, digests: kind.NewDigests()}
	h.alive, h.stop = context.WithCancel(context.WithoutCancel(ctx))
	h.fixed.Store(int64(fixedAtFirst))
	kind, err := dirty.Detect()
	if err != nil {
		return nil, err
	}
	h.tracker = kind
	var loses error
	if kind == dirty.KindSoftDirty {
		if h.losesWrites, err = dirty.LosesWrites(); err != nil {
			return nil, fmt.Errorf("probing soft-dirty bits: %w", err)
		}
	}
	if h.losesWrites {
		loses = probeSuspects()
	}
	if h.config.CgroupRoot == "" {
		if h.config.CgroupRoot, err = freezer.Mount(); err != nil {
			return nil, err
		}
	}
	defer runtime.KeepAlive(kmem.Cache()) // many need it now, and nobody later
	if h.image, err = task.LocalHost(ctx); err != nil {
		return nil, fmt.Errorf("inspecting this host: %w", err)
	}
	var noFlags, noSleeps, noSockets, noDescriptors, noHidden, noUnfinished, noTerminals, noTasks, noIPC, noPending, noRings, noTimeWaits, noOrphans, noDeferred error
	h.readers.Flags, noFlags = kstate.NewFlagReader()
	h.readers.Sleeps, noSleeps = kstate.NewSleepReader()
	if h.readers.Sockets, noSockets = tcprepair.NewLayout(); noSockets == nil {
		h.readers.Descriptors, noDescriptors = kstate.NewDescriptorReader()
	}
	h.readers.Hidden, noHidden = inet.NewHiddenReader()
	h.readers.Unfinished, noUnfinished = udp.NewUnfinishedReader()
	h.readers.Terminals, noTerminals = kstate.NewTerminalReader()
	var noThreads, noFiles error
	h.readers.Threads, noThreads = kstate.NewThreadReader()
	h.readers.Files, noFiles = kstate.NewFileReader()
	h.readers.Tasks, noTasks = kstate.NewTaskReader()
	h.readers.IPC, noIPC = kstate.NewIPCReader()
	h.readers.Pending, noPending = kstate.NewPendingReader()
	h.readers.Rings, noRings = kstate.NewRingReader()
	h.timeWaits, noTimeWaits = timewait.NewLister()
	h.orphans, noOrphans = orphan.NewReader()
	h.deferred, noDeferred = acceptqueue.NewDeferred()
	var noSnapshots, noMarks error
	if !config.NoFastPath && noThreads == nil {
		h.snapshots, noSnapshots = kstate.NewSnapshotReader(h.readers.Threads)
		h.calls, noMarks = marks.NewLayout()
	}
	h.Slow = errors.Join(noSnapshots, noMarks, noFlags, noThreads, h.readers.Threads.LandlockError(), noFiles, noSleeps, noSockets, noDescriptors, noHidden, noUnfinished, noTerminals, noTasks, noIPC, noPending, noRings, noTimeWaits, noOrphans, noDeferred, loses)
	return h, nil
}

// Close lets go of what is shared, and ends what goes on in the background. All
// migrations must have ended.
func (h *Host) Close() error {
	h.stop()
	h.background.Wait()
	return errors.Join(h.failed, h.snapshots.Close(), h.readers.Flags.Close(), h.readers.Sleeps.Close(), h.readers.Descriptors.Close(), h.readers.Hidden.Close(), h.readers.Unfinished.Close(), h.readers.Terminals.Close(), h.readers.Tasks.Close(), h.readers.Threads.Close(), h.readers.Files.Close(), h.readers.IPC.Close(), h.readers.Pending.Close(), h.readers.Rings.Close(), h.timeWaits.Close(), h.orphans.Close(), h.deferred.Close())
}

// inBackground does something that nobody waits for before Close, which tells if it has
// failed.
func (h *Host) inBackground(do func() error) {
	h.background.Go(func() {
		err := do()
		h.mu.Lock()
		defer h.mu.Unlock()
		h.failed = errors.Join(h.failed, err)
	})
}

// newDump starts taking the images of a tree.
func (h *Host) newDump(accepted migrate.Consent) *kind.TreeDump {
	d := kind.NewTreeDump(h.image, h.readers, h.digests)
	d.Consent = accepted
	return d
}

// learn remembers what a freeze has cost beside its pages: half of what is new,
// half of what was known.
func (h *Host) learn(fixed time.Duration) {
	h.fixed.Store(min((h.fixed.Load()+int64(fixed))/2, int64(fixedAtMost)))
}

// ErrProcess says that the migration failed by what the process did itself: it
// exited, or executed another program.
var ErrProcess = tracee.ErrChanged
