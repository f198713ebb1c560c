package kind

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// A TreeDump is what is known at the source of a tree over the whole time of
// its migration. Objects and the files behind mappings keep their place in the
// image from round to round. Where nobody has them any more they are empty.
type TreeDump struct {
	*Findings
	Consent migrate.Consent
	// Root is the process that the migration names.
	Root int
	// OwnNetwork says that the addresses of its network namespace migrate with it.
	OwnNetwork bool
	// Reconnects is as in source.Managed.
	Reconnects []string
	// Inspect says that this is a preflight: nothing is done to the process that
	// could disturb it.
	Inspect bool
	// Verify has everything that a BPF pass provides read again by the full path, and compared.
	Verify bool
	// ForBaseline says that only the settings of one process are read.
	ForBaseline bool
	// Last says that nothing is gained by trying again.
	Last bool
	// Checkpoint says that the image is for a file (image.Checkpoint), GoesOn that the tree does.
	Checkpoint, GoesOn bool
	// Addresses are the service addresses that go along, or may.
	Addresses []netip.Prefix
	// Ask asks the destination which files it lacks: these go along. Nil: none does.
	Ask func(*image.Needs) (lacks []bool, err error)
	// CarryFiles has it asked about all of them, not about shared memory alone.
	CarryFiles bool
	// Directories go along with all that is in them.
	Directories []string
	// Mirrored are those of them that the destination does not share. Logs are carried even without CarryFiles.
	Mirrored, Logs []string
	// InLayer reports the files that are copied with a workload's layers, and so are always carried. It may be nil.
	InLayer func(path string) bool
	// Borrowed reports the paths in image.Workload.Borrowed. It may be nil.
	Borrowed func(path string) bool
	// Group lists the processes of the other containers that migrate in the same freeze. It is nil unless one shares the tree's network.
	Group func() ([]int, error)
	// Siblings is Group in any network. It is nil unless the destination can restore the unix connections to them.
	Siblings func() ([]int, error)
	// Console is as in image.Workload.
	Console int
	// CarryLimits has those of control groups go along.
	CarryLimits bool
	// IdleAfter is how long a connection must have been silent to be restored before the freeze.
	IdleAfter time.Duration
	// DropConnections and With are as in migrate.Options.
	DropConnections bool
	With            []int
	// Tracker reads the conntrack entries of the tree's connections.
	Tracker hostnet.Tracker
	// Syslog and UnixSockets are as in migrate.Options.
	Syslog, UnixSockets migrate.Outside

	// Manager is a process that may hold the tree's open files, as systemd holds listeners and stored descriptors; 0: none.
	Manager int

	Namespace Namespace
	Host      image.Host
	Readers   Readers
	Witness   *Witness // nil: everything is dumped
	Digests   *Digests
	Streams   Streams
	Sharing   *sharing // what processes outside the tree hold
	PIDs      []int    // the processes of the current scan
	Frozen    bool     // the tree is stopped

	// The Image being taken.
	Image      *image.Image
	Members    []Held                 // its processes
	ClocksRead time.Time              // when its clocks were read
	Open       map[string][]*OpenFile // its open file descriptions, by /proc link
	Passing    bool                   // descriptors are in flight on its unix sockets
	last       []func() error

	perMigration, perImage states

	// Rekeys says that the destination updates the records that package sqlite finds. An inspection offers that.
	Rekeys bool
}

// NewTreeDump starts with nothing known. The readers and the digests may be
// shared among dumps.
func NewTreeDump(host image.Host, readers Readers, digests *Digests) *TreeDump {
	return &TreeDump{
		Findings: &Findings{}, Host: host, Readers: readers, Digests: digests,
		perMigration: migrationScope.create(), perImage: imageScope.create(),
	}
}

// BeginImage starts a new image of the stopped tree and resets all per-image state.
func (d *TreeDump) BeginImage() {
	d.Image = &image.Image{Version: image.Version, Host: d.Host, Checkpoint: d.Checkpoint}
	d.Open, d.Passing, d.last = make(map[string][]*OpenFile), false, nil
	d.Frozen, d.perImage = true, imageScope.create()
}

// Close releases the files and helper processes that kinds hold.
func (d *TreeDump) Close() error { return d.perMigration.close() }

// RunLast runs the functions passed to AtLast.
func (d *TreeDump) RunLast() error {
	for _, f := range d.last {
		if err := f(); err != nil {
			return err
		}
	}
	d.last = nil
	return nil
}

// Readers read what the kernel does not show in files.
type Readers struct {
	Flags  *kstate.FlagReader
	Sleeps *kstate.SleepReader
	// Both or none: what descriptors of sockets show at once.
	Descriptors *kstate.DescriptorReader
	Sockets     *tcprepair.Layout
	Hidden      *inet.HiddenReader
	Unfinished  *udp.UnfinishedReader
	Terminals   *kstate.TerminalReader
	Threads     *kstate.ThreadReader
	Files       *kstate.FileReader
	Tasks       *kstate.TaskReader
	IPC         *kstate.IPCReader
	Pending     *kstate.PendingReader
	Rings       *kstate.RingReader
}

func MemberOf(m *image.Image, pid int) *image.Process {
	if i := slices.IndexFunc(m.Processes, func(p image.Process) bool { return p.PID == pid }); i >= 0 {
		return &m.Processes[i]
	}
	return nil
}

// HasThread reports whether a thread belongs to the tree.
func (d *TreeDump) HasThread(tid int) bool {
	return slices.ContainsFunc(d.Image.Processes, func(p image.Process) bool { return p.PID == tid || HasThread(&p, tid) })
}

func HasThread(p *image.Process, tid int) bool {
	return slices.ContainsFunc(p.Threads, func(t image.Thread) bool { return t.TID == tid })
}

// SetStreams says what is to become of standard streams that lead out of the tree.
func (d *TreeDump) SetStreams(s Streams) { d.Streams = s }

// IsGone reports that there was nothing to be read of a process as it has ended.
func IsGone(err error) bool { return errors.Is(err, procfs.ErrGone) || errors.Is(err, unix.ESRCH) }

// AtLast leaves f to be done when all processes have been read.
func (d *TreeDump) AtLast(f func() error) { d.last = append(d.last, f) }
