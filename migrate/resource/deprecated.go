package resource

import (
	"cmp"
	"context"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/afunix"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ipc"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/state/ns"
	"github.com/pagurus-project/pagurus/migrate/internal/state/stdio"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
	"github.com/pagurus-project/pagurus/migrate/rights"
	"github.com/pagurus-project/pagurus/parasite"
	"github.com/pagurus-project/pagurus/tcprepair/acceptqueue"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// Devices lists the devices on which packets can arrive.
//
// Deprecated: the agent manages forwarding.
func Devices() ([]string, error) { return hostnet.Devices() }

// ReachFor returns the next hop for flows to the host with these addresses.
//
// Deprecated: the agent manages forwarding.
func ReachFor(flows []forward.Flow, there []netip.Addr) (forward.Neighbor, error) {
	return hostnet.Path(flows, there)
}

// PassOn redirects forwarded flows, or stops forwarding them.
//
// Deprecated: the agent manages forwarding.
func PassOn(flows []forward.Flow, to []netip.Addr) error { return hostnet.Redirect(flows, to) }

// MigrationOf returns the migration that forwarded connections left with.
//
// Deprecated: the agent manages forwarding.
func MigrationOf(f forward.Forward) string { return hostnet.MigrationOf(f) }

// SweepGuests dismisses forwarded connections that have no socket, and returns the others.
//
// Deprecated: the agent manages forwarding.
func SweepGuests() (alive []forward.Flow, err error) { return hostnet.Sweep() }

// DismissGuests stops delivering packets for forwarded connections that have left.
//
// Deprecated: the agent manages forwarding.
func DismissGuests(flows []forward.Flow) error { return hostnet.Dismiss(flows) }

// HostAddresses lists the addresses at which other hosts can reach this one.
//
// Deprecated: the agent manages forwarding.
func HostAddresses(best netip.Addr) ([]netip.Addr, error) { return hostnet.Reachable(best) }

// FromElsewhere returns the flows whose peers are outside the tree.
//
// Deprecated: the agent manages forwarding.
func FromElsewhere(flows []forward.Flow) []forward.Flow { return hostnet.External(flows) }

// WaitingGuests returns the queued connections whose address does not migrate.
//
// Deprecated: the agent manages forwarding.
func WaitingGuests(queues *image.AcceptQueues, along []netip.Prefix) []forward.Flow {
	return hostnet.NewView(along, nil).Forwarded(hostnet.Queued(queues))
}

// AdmitGuests undoes DismissGuests.
//
// Deprecated: the agent manages forwarding.
func AdmitGuests(name string, flows []forward.Flow) error {
	_, err := hostnet.Accept(name, flows)
	return err
}

// TreeDump wraps [kind.TreeDump], which describes the fields.
//
// Deprecated: use packages source and target.
type TreeDump struct {
	*Findings
	AllowDegraded, Inspect, Last, Checkpoint, GoesOn, CarryFiles, CarryLimits bool

	Addresses           []netip.Prefix
	Ask                 func(*image.Needs) (lacks []bool, err error)
	Directories         []string
	Syslog, UnixSockets migrate.Outside

	inner kind.TreeDump
}

// NewTreeDump calls [kind.NewTreeDump].
//
// Deprecated: use packages source and target.
func NewTreeDump(host image.Host, readers Readers, digests *Digests) *TreeDump {
	return &TreeDump{Findings: &Findings{}, inner: *kind.NewTreeDump(host, readers, digests)}
}

// current applies the fields, which callers may assign between calls.
func (d *TreeDump) current() *kind.TreeDump {
	k := &d.inner
	k.Findings, k.Consent, k.Inspect, k.Last = d.Findings, migrate.Options{AllowDegraded: d.AllowDegraded}.Consent(), d.Inspect, d.Last
	k.Checkpoint, k.GoesOn, k.CarryFiles, k.CarryLimits = d.Checkpoint, d.GoesOn, d.CarryFiles, d.CarryLimits
	k.Addresses, k.Ask, k.Directories, k.Syslog, k.UnixSockets = d.Addresses, d.Ask, d.Directories, d.Syslog, d.UnixSockets
	return k
}

// Check wraps [kind.Check], which describes the fields.
//
// Deprecated: use packages source and target.
type Check struct {
	*Findings
	Ctx                   context.Context
	Host, Source          image.Host
	AllowDegraded, Frozen bool
	Image                 *image.Image
	Digests               *Digests
	Carry                 migrate.CarryFiles
	Lacking               []*image.File
	Rights                *rights.Limit
	Seen                  *Seen

	inner kind.Check
}

func (c *Check) current() *kind.Check {
	k := &c.inner
	k.Findings, k.Ctx, k.Host, k.Source, k.Consent, k.Frozen = c.Findings, c.Ctx, c.Host, c.Source, migrate.Options{AllowDegraded: c.AllowDegraded}.Consent(), c.Frozen
	k.Image, k.Digests, k.Carry, k.Lacking, k.Rights, k.Seen = c.Image, c.Digests, c.Carry, c.Lacking, c.Rights, c.Seen
	return k
}

func (c *Check) update() { c.Lacking = c.inner.Lacking }

// TreeRestore wraps [kind.TreeRestore].
//
// Deprecated: use packages source and target.
type TreeRestore struct {
	Image         *image.Image
	Seen          *Seen
	Stage         *Stage
	Namer         Namer
	Init          int
	Rights        *rights.Limit
	Entrance      Entrance
	NoteQueue     func(name string) error
	AllowDegraded bool

	arrival   *Arrival
	objects   []*os.File
	early     *EarlyConnections
	terminals Terminals
	inner     *kind.TreeRestore
}

// NewTreeRestore starts with nothing rebuilt.
//
// Deprecated: use packages source and target.
func NewTreeRestore(m *image.Image, a *Arrival, objects []*os.File, early *EarlyConnections, terminals Terminals) *TreeRestore {
	return &TreeRestore{Image: m, arrival: a, objects: objects, early: early, terminals: terminals, inner: kind.NewTreeRestore(m)}
}

// Processes calls [lifecycle.Restore].
//
// Deprecated: use packages source and target.
func (r *TreeRestore) Processes(ctx context.Context, shells []*parasite.Process) error {
	r.inner = lifecycle.NewRestore(r.Image, lifecycle.RestoreOptions{
		Names: cmp.Or(r.arrival, &Arrival{}).Names, Objects: r.objects, Terminals: r.terminals,
		Seen: r.Seen, Stage: r.Stage, Namer: r.Namer, Namespace: kind.Namespace{Init: r.Init},
		Rights: r.Rights, Entrance: r.Entrance, NoteQueue: r.NoteQueue, Consent: migrate.Options{AllowDegraded: r.AllowDegraded}.Consent(),
	})
	if r.early != nil {
		early := netsock.PrestagedConnections(r.inner.Prestaged)
		*early = *r.early
		defer func() { *r.early = *early }()
	}
	return lifecycle.Restore(ctx, r.inner, shells)
}

// ProcessDump is the dump of one process.
//
// Deprecated: use packages source and target.
type ProcessDump struct {
	*TreeDump
	Ctx     context.Context
	Proc    procfs.Process
	Target  *parasite.Process
	Process *image.Process
}

// ProcessRestore is the restore of one process.
//
// Deprecated: use packages source and target.
type ProcessRestore struct {
	*TreeRestore
	Ctx     context.Context
	Shell   *parasite.Process
	Process *image.Process
}

// AheadClient is [afunix.AheadClient].
//
// Deprecated: use packages source and target.
type AheadClient = afunix.AheadClient

// BegunSocket is [netsock.BegunSocket].
//
// Deprecated: use packages source and target.
type BegunSocket = netsock.BegunSocket

// CanFillListeners is [netsock.CanFillListeners].
//
// Deprecated: use packages source and target.
var CanFillListeners = netsock.CanFillListeners

// Connection is [netsock.Connection].
//
// Deprecated: use packages source and target.
type Connection = netsock.Connection

// Connections is [netsock.Connections].
//
// Deprecated: use packages source and target.
type Connections = netsock.Connections

// Digests is [kind.Digests].
//
// Deprecated: use packages source and target.
type Digests = kind.Digests

// Doors is [netsock.Doors].
//
// Deprecated: use packages source and target.
type Doors = netsock.Doors

// EarlyConnections is [netsock.EarlyConnections].
//
// Deprecated: use packages source and target.
type EarlyConnections = netsock.EarlyConnections

// ErrTryAgain is [kind.ErrTryAgain].
//
// Deprecated: use packages source and target.
var ErrTryAgain = kind.ErrTryAgain

// Expected is [stage.Expected].
//
// Deprecated: use packages source and target.
type Expected = stage.Expected

// Findings is [kind.Findings].
//
// Deprecated: use packages source and target.
type Findings = kind.Findings

// Fleeting is [stage.Fleeting].
//
// Deprecated: use packages source and target.
type Fleeting = stage.Fleeting

// IPC is [ipc.IPC].
//
// Deprecated: use packages source and target.
type IPC = ipc.IPC

// LeftFile is [file.LeftFile].
//
// Deprecated: use packages source and target.
type LeftFile = file.LeftFile

// LockError is [file.LockError].
//
// Deprecated: use packages source and target.
type LockError = file.LockError

// Lodging is [netsock.Lodging].
//
// Deprecated: use packages source and target.
type Lodging = netsock.Lodging

// LogDirectory is [kind.LogDirectory].
//
// Deprecated: use packages source and target.
const LogDirectory = kind.LogDirectory

// Looked is [lifecycle.Looked].
//
// Deprecated: use packages source and target.
type Looked = lifecycle.Looked

// Name is [afunix.Name].
//
// Deprecated: use packages source and target.
type Name = afunix.Name

// Namer is [stage.Namer].
//
// Deprecated: use packages source and target.
type Namer = stage.Namer

// Object is [file.Object].
//
// Deprecated: use packages source and target.
type Object = file.Object

// PathBudget is [kind.PathBudget].
//
// Deprecated: use packages source and target.
type PathBudget = kind.PathBudget

// Place is [kind.Place].
//
// Deprecated: use packages source and target.
type Place = kind.Place

// PosixName is [ipc.PosixName].
//
// Deprecated: use packages source and target.
type PosixName = ipc.PosixName

// Readers is [kind.Readers].
//
// Deprecated: use packages source and target.
type Readers = kind.Readers

// Seen is [kind.Seen].
//
// Deprecated: use packages source and target.
type Seen = kind.Seen

// SettledConnections is [netsock.SettledConnections].
//
// Deprecated: use packages source and target.
type SettledConnections = netsock.SettledConnections

// Stage is [stage.Stage].
//
// Deprecated: use packages source and target.
type Stage = stage.Stage

// Staging is [stage.Staging].
//
// Deprecated: use packages source and target.
type Staging = stage.Staging

// Streams is [kind.Streams].
//
// Deprecated: use packages source and target.
type Streams = kind.Streams

// Terminals is [stdio.Terminals].
//
// Deprecated: use packages source and target.
type Terminals = stdio.Terminals

// TouchedSocket is [netsock.TouchedSocket].
//
// Deprecated: use packages source and target.
type TouchedSocket = netsock.TouchedSocket

// Unowned is [netsock.Unowned].
//
// Deprecated: use packages source and target.
type Unowned = netsock.Unowned

// Unsettled is [netsock.Unsettled].
//
// Deprecated: use packages source and target.
type Unsettled = netsock.Unsettled

// Visible is [lifecycle.Visible].
//
// Deprecated: use packages source and target.
type Visible = lifecycle.Visible

// Watching is [anon.Watching].
//
// Deprecated: use packages source and target.
type Watching = anon.Watching

// ArrivalOf calls [lifecycle.ArrivalOf].
//
// Deprecated: use packages source and target.
func ArrivalOf(m *image.Image, name string, early *EarlyConnections, along *Stage, limit *rights.Limit) (a Arrival, err error) {
	return lifecycle.ArrivalOf(m, name, early, along, limit)
}

// ClocksOf calls [kind.ClocksOf].
//
// Deprecated: use packages source and target.
func ClocksOf(pid int) (image.Clocks, error) { return kind.ClocksOf(pid) }

// DrainListeners calls [netsock.DrainListeners].
//
// Deprecated: use packages source and target.
func DrainListeners(m *image.Image, guests []forward.Flow, deferred *acceptqueue.Deferred) *image.AcceptQueues {
	return netsock.DrainListeners(m, guests, deferred)
}

// Executing calls [task.Executing].
//
// Deprecated: use packages source and target.
func Executing(pid int, inDoubt bool) (parent int, is bool) { return task.Executing(pid, inDoubt) }

// FillListeners calls [netsock.FillListeners].
//
// Deprecated: use packages source and target.
func FillListeners(filler *acceptqueue.Filler, queues *image.AcceptQueues, along []netip.Prefix) (lost []error) {
	return netsock.FillListeners(filler, queues, along)
}

// FinishCarried calls [stage.FinishCarried].
//
// Deprecated: use packages source and target.
func FinishCarried(file *os.File, o *image.Object) error { return stage.FinishCarried(file, o) }

// FinishObject calls [file.FinishObject].
//
// Deprecated: use packages source and target.
func FinishObject(f *os.File, o *image.Object, limit *rights.Limit) error {
	return file.FinishObject(f, o, limit)
}

// FlushShared calls [file.FlushShared].
//
// Deprecated: use packages source and target.
func FlushShared(ctx context.Context, pids []int) error { return file.FlushShared(ctx, pids) }

// Foresee calls [lifecycle.Foresee].
//
// Deprecated: use packages source and target.
func Foresee(inventory *image.Image, along *Stage, limit *rights.Limit) Visible {
	return lifecycle.Foresee(inventory, along, limit)
}

// ForgetChild calls [task.ForgetChild].
//
// Deprecated: use packages source and target.
func ForgetChild(ctx context.Context, shell *parasite.Process, pid int, signal unix.Signal) error {
	return task.ForgetChild(ctx, shell, pid, signal)
}

// GrowTable calls [kind.GrowTable].
//
// Deprecated: use packages source and target.
func GrowTable(ctx context.Context, shell *parasite.Process, p *image.Process) error {
	return kind.GrowTable(ctx, shell, p)
}

// HasAhead calls [afunix.HasAhead].
//
// Deprecated: use packages source and target.
func HasAhead(m *image.Image) bool { return afunix.HasAhead(m) }

// HasLocks calls [file.HasLocks].
//
// Deprecated: use packages source and target.
func HasLocks(m *image.Image) bool { return file.HasLocks(m) }

// HasPassed calls [kind.HasPassed].
//
// Deprecated: use packages source and target.
func HasPassed(m *image.Image) bool { return kind.HasPassed(m) }

// HasPassedLocks calls [file.HasPassedLocks].
//
// Deprecated: use packages source and target.
func HasPassedLocks(m *image.Image) bool { return file.HasPassedLocks(m) }

// IPCFree calls [ipc.IPCFree].
//
// Deprecated: use packages source and target.
func IPCFree(m *image.Image) error { return ipc.IPCFree(m) }

// IPCOf calls [ipc.IPCOf].
//
// Deprecated: use packages source and target.
func IPCOf(m *image.Image) (c IPC) { return ipc.IPCOf(m) }

// IgnoreChildren calls [task.IgnoreChildren].
//
// Deprecated: use packages source and target.
func IgnoreChildren(ctx context.Context, shell *parasite.Process) error {
	return task.IgnoreChildren(ctx, shell)
}

// IsAmong calls [netsock.IsAmong].
//
// Deprecated: use packages source and target.
func IsAmong(service []netip.Prefix, a netip.Addr) bool { return netsock.IsAmong(service, a) }

// IsKernelMapping calls [kind.IsKernelMapping].
//
// Deprecated: use packages source and target.
func IsKernelMapping(name string) bool { return kind.IsKernelMapping(name) }

// IsPosixMemory calls [file.IsPosixMemory].
//
// Deprecated: use packages source and target.
func IsPosixMemory(path string) bool { return file.IsPosixMemory(path) }

// KernelMappings calls [kind.KernelMappings].
//
// Deprecated: use packages source and target.
func KernelMappings(pid int) ([]image.Mapping, error) { return kind.KernelMappings(pid) }

// LeaveKeyring calls [task.LeaveKeyring].
//
// Deprecated: use packages source and target.
func LeaveKeyring(ctx context.Context, shell *parasite.Process) error {
	return task.LeaveKeyring(ctx, shell)
}

// ListUnowned calls [netsock.ListUnowned].
//
// Deprecated: use packages source and target.
func ListUnowned() (Unowned, error) { return netsock.ListUnowned() }

// ListensHere calls [netsock.ListensHere].
//
// Deprecated: use packages source and target.
func ListensHere(m *image.Image) ([]netip.AddrPort, error) { return netsock.ListensHere(m) }

// LocalHost calls [task.LocalHost].
//
// Deprecated: use packages source and target.
func LocalHost(ctx context.Context) (image.Host, error) { return task.LocalHost(ctx) }

// LookStaying calls [netsock.LookStaying].
//
// Deprecated: use packages source and target.
func LookStaying(pids []int, along []netip.Prefix, next netip.Addr) (connects bool, d Doors, err error) {
	return netsock.LookStaying(pids, along, next)
}

// MakeObject calls [file.MakeObject].
//
// Deprecated: use packages source and target.
func MakeObject(init int, o *image.Object, limit *rights.Limit, namer Namer) (*os.File, error) {
	return file.MakeObject(init, o, limit, namer)
}

// MakeSegment calls [ipc.MakeSegment].
//
// Deprecated: use packages source and target.
func MakeSegment(ctx context.Context, shell *parasite.Process, o *image.Object, limit *rights.Limit) (*os.File, error) {
	return ipc.MakeSegment(ctx, shell, o, limit)
}

// Map calls [mm.Map].
//
// Deprecated: use packages source and target.
func Map(ctx context.Context, shell *parasite.Process, mappings []image.Mapping, files []image.File, seen *Seen, objects []*os.File) error {
	return mm.Map(ctx, shell, mappings, files, seen, objects)
}

// NewDigests calls [kind.NewDigests].
//
// Deprecated: use packages source and target.
func NewDigests() *Digests { return kind.NewDigests() }

// NewSeen calls [kind.NewSeen].
//
// Deprecated: use packages source and target.
func NewSeen(limit *rights.Limit) *Seen { return kind.NewSeen(limit) }

// NewStage calls [stage.NewStage].
//
// Deprecated: use packages source and target.
func NewStage(plan *Staging, expected *Expected, save func() error) *Stage {
	return stage.NewStage(plan, expected, save)
}

// NewStaging calls [stage.NewStaging].
//
// Deprecated: use packages source and target.
func NewStaging(migration string, over bool) Staging { return stage.NewStaging(migration, over) }

// OffsetsFor calls [kind.OffsetsFor].
//
// Deprecated: use packages source and target.
func OffsetsFor(wanted image.Clocks) (string, error) { return kind.OffsetsFor(wanted) }

// Passes calls [netsock.Passes].
//
// Deprecated: use packages source and target.
func Passes(pids []int) bool { return netsock.Passes(pids) }

// ReadsDirectly calls [file.ReadsDirectly].
//
// Deprecated: use packages source and target.
func ReadsDirectly(pids []int) bool { return file.ReadsDirectly(pids) }

// ReleaseLocks calls [file.ReleaseLocks].
//
// Deprecated: use packages source and target.
func ReleaseLocks(ctx context.Context, m *image.Image, stopped []*parasite.Process) error {
	return file.ReleaseLocks(ctx, m, stopped)
}

// ReleasePassedLocks calls [file.ReleasePassedLocks].
//
// Deprecated: use packages source and target.
func ReleasePassedLocks(m *image.Image) error { return file.ReleasePassedLocks(m) }

// RemoveArrival calls [lifecycle.RemoveArrival].
//
// Deprecated: use packages source and target.
func RemoveArrival(path string) { lifecycle.RemoveArrival(path) }

// RemoveDeadSocketFiles calls [afunix.RemoveDeadSocketFiles].
//
// Deprecated: use packages source and target.
func RemoveDeadSocketFiles(all []image.SocketFile) error { return afunix.RemoveDeadSocketFiles(all) }

// RemovePosixMemory calls [file.RemovePosixMemory].
//
// Deprecated: use packages source and target.
func RemovePosixMemory(all []LeftFile) error { return file.RemovePosixMemory(all) }

// RemoveSegments calls [ipc.RemoveSegments].
//
// Deprecated: use packages source and target.
func RemoveSegments(ids []int) error { return ipc.RemoveSegments(ids) }

// RemoveSegmentsOf calls [ipc.RemoveSegmentsOf].
//
// Deprecated: use packages source and target.
func RemoveSegmentsOf(creator uint32, ids []int) error { return ipc.RemoveSegmentsOf(creator, ids) }

// RemoveSocketFiles calls [afunix.RemoveSocketFiles].
//
// Deprecated: use packages source and target.
func RemoveSocketFiles(all []image.SocketFile) error { return afunix.RemoveSocketFiles(all) }

// ResumeConnections calls [netsock.ResumeConnections].
//
// Deprecated: use packages source and target.
func ResumeConnections(all []Connection) (lost []error) { return netsock.ResumeConnections(all) }

// RetakeLocks calls [file.RetakeLocks].
//
// Deprecated: use packages source and target.
func RetakeLocks(ctx context.Context, m *image.Image, stopped []*parasite.Process) (taken []error, err error) {
	return file.RetakeLocks(ctx, m, stopped)
}

// SegmentCreator calls [ipc.SegmentCreator].
//
// Deprecated: use packages source and target.
func SegmentCreator(limit *rights.Limit) uint32 { return ipc.SegmentCreator(limit) }

// SegmentFree calls [ipc.SegmentFree].
//
// Deprecated: use packages source and target.
func SegmentFree(o *image.Object) error { return ipc.SegmentFree(o) }

// Segments calls [ipc.Segments].
//
// Deprecated: use packages source and target.
func Segments(m *image.Image) []int { return ipc.Segments(m) }

// SendAhead calls [afunix.SendAhead].
//
// Deprecated: use packages source and target.
func SendAhead(clients []AheadClient, all []image.SentAhead) (lost []error) {
	return afunix.SendAhead(clients, all)
}

// Shares calls [task.Shares].
//
// Deprecated: use packages source and target.
func Shares(pid, other int) (all image.Shares) { return task.Shares(pid, other) }

// ShellProtection calls [mm.ShellProtection].
//
// Deprecated: use packages source and target.
func ShellProtection(m *image.Mapping) int { return mm.ShellProtection(m) }

// Silence calls [netsock.Silence].
//
// Deprecated: use packages source and target.
func Silence(pid int, pidfd *os.File) error { return netsock.Silence(pid, pidfd) }

// SocketFiles calls [afunix.SocketFiles].
//
// Deprecated: use packages source and target.
func SocketFiles(m *image.Image) []image.SocketFile { return afunix.SocketFiles(m) }

// StayingFlows calls [netsock.StayingFlows].
//
// Deprecated: use packages source and target.
func StayingFlows(m *image.Image) []forward.Flow { return netsock.StayingFlows(m) }

// StillOpen calls [file.StillOpen].
//
// Deprecated: use packages source and target.
func StillOpen(m *image.Image) []image.Process { return file.StillOpen(m) }

// SyncDirectory calls [stage.SyncDirectory].
//
// Deprecated: use packages source and target.
func SyncDirectory(path string) error { return stage.SyncDirectory(path) }

// ToLookAt calls [lifecycle.ToLookAt].
//
// Deprecated: use packages source and target.
func ToLookAt(m *image.Image) []Looked { return lifecycle.ToLookAt(m) }

// ToResume calls [netsock.ToResume].
//
// Deprecated: use packages source and target.
func ToResume(m *image.Image) Connections { return netsock.ToResume(m) }

// Unlook calls [lifecycle.Unlook].
//
// Deprecated: use packages source and target.
func Unlook(all []Looked) (lost []error) { return lifecycle.Unlook(all) }

// WriteHuge calls [file.WriteHuge].
//
// Deprecated: use packages source and target.
func WriteHuge(f *os.File, page uint64, content []byte, at uint64) (err error) {
	return file.WriteHuge(f, page, content, at)
}

// CheckFile calls [lifecycle.CheckFile].
//
// Deprecated: use packages source and target.
func (c *Check) CheckFile(f *image.File) {
	defer c.update()
	lifecycle.CheckFile(c.current(), f)
}

// CheckHomes calls [netsock.CheckHomes].
//
// Deprecated: use packages source and target.
func (c *Check) CheckHomes() {
	defer c.update()
	netsock.CheckHomes(c.current())
}

// CheckImage calls [lifecycle.CheckImage].
//
// Deprecated: use packages source and target.
func (c *Check) CheckImage() {
	defer c.update()
	lifecycle.CheckImage(c.current())
}

// CheckNamed calls [lifecycle.CheckNamed].
//
// Deprecated: use packages source and target.
func (c *Check) CheckNamed(f *image.File) {
	defer c.update()
	lifecycle.CheckNamed(c.current(), f)
}

// CheckRights calls [task.CheckRights].
//
// Deprecated: use packages source and target.
func (c *Check) CheckRights(o migrate.Options) {
	defer c.update()
	task.CheckRights(c.current(), o)
}

// Expected calls [stage.ExpectedBy].
//
// Deprecated: use packages source and target.
func (c *Check) Expected(directories []string) *Expected {
	defer c.update()
	return stage.ExpectedBy(c.current(), directories)
}

// Lacks calls [file.Lacks].
//
// Deprecated: use packages source and target.
func (c *Check) Lacks(path string) bool {
	defer c.update()
	return file.Lacks(c.current(), path)
}

// AddDigests calls [file.AddDigests].
//
// Deprecated: use packages source and target.
func (d *TreeDump) AddDigests(ctx context.Context, files []image.File) error {
	return file.AddDigests(ctx, d.current(), files)
}

// AddListed calls [file.AddListed].
//
// Deprecated: use packages source and target.
func (d *TreeDump) AddListed(m *image.Image) error {
	return file.AddListed(d.current(), m, "", func(int) bool { return true })
}

// AddressesAlong calls [netsock.AddressesAlong].
//
// Deprecated: use packages source and target.
func (d *TreeDump) AddressesAlong(m *image.Image, service []netip.Prefix, o migrate.Options) (along []netip.Prefix) {
	return netsock.AddressesAlong(d.current(), m, service, o)
}

// AwaitRequests calls [mm.AwaitRequests].
//
// Deprecated: use packages source and target.
func (d *TreeDump) AwaitRequests(ctx context.Context, pids []int) error {
	return mm.AwaitRequests(ctx, d.current(), pids)
}

// CheckAddressesAlong calls [netsock.CheckAddressesAlong].
//
// Deprecated: use packages source and target.
func (d *TreeDump) CheckAddressesAlong(along []netip.Prefix, pids []int) error {
	return netsock.CheckAddressesAlong(d.current(), along, pids)
}

// CheckCode calls [task.CheckCode].
//
// Deprecated: use packages source and target.
func (d *TreeDump) CheckCode(stopped []*parasite.Process) error {
	return task.CheckCode(d.current(), stopped)
}

// CheckMappedLocks calls [file.CheckMappedLocks].
//
// Deprecated: use packages source and target.
func (d *TreeDump) CheckMappedLocks(m *image.Image) error {
	return file.CheckMappedLocks(d.current(), m)
}

// CheckPassed calls [netsock.CheckPassed].
//
// Deprecated: use packages source and target.
func (d *TreeDump) CheckPassed(along []netip.Prefix, pids []int) error {
	return netsock.CheckPassed(d.current(), along, pids)
}

// CheckPosixMemory calls [file.CheckPosixMemory].
//
// Deprecated: use packages source and target.
func (d *TreeDump) CheckPosixMemory(tree []int, joined func(pid int) bool) error {
	return file.CheckPosixMemory(d.current(), tree, joined)
}

// Close calls [kind.TreeDump.Close].
//
// Deprecated: use packages source and target.
func (d *TreeDump) Close() error { return d.current().Close() }

// ConfirmEarly calls [netsock.ConfirmEarly].
//
// Deprecated: use packages source and target.
func (d *TreeDump) ConfirmEarly() error { return netsock.ConfirmEarly(d.current()) }

// ContinueWaits calls [task.ContinueWaits].
//
// Deprecated: use packages source and target.
func (d *TreeDump) ContinueWaits(stopped []*parasite.Process, frozen time.Time) error {
	return task.ContinueWaits(d.current(), stopped, frozen)
}

// Dump calls [lifecycle.Dump].
//
// Deprecated: use packages source and target.
func (d *TreeDump) Dump(ctx context.Context, stopped []*parasite.Process) (*image.Image, error) {
	return lifecycle.Dump(ctx, d.current(), kind.HeldBy(stopped))
}

// DumpConnections calls [netsock.DumpConnections].
//
// Deprecated: use packages source and target.
func (d *TreeDump) DumpConnections() error { return netsock.DumpConnections(d.current()) }

// DumpDatagrams calls [netsock.DumpDatagrams].
//
// Deprecated: use packages source and target.
func (d *TreeDump) DumpDatagrams() error { return netsock.DumpDatagrams(d.current()) }

// DumpQueues calls [lifecycle.DumpQueues].
//
// Deprecated: use packages source and target.
func (d *TreeDump) DumpQueues(ctx context.Context, keep func() error) error {
	return lifecycle.DumpQueues(ctx, d.current(), keep)
}

// Forget calls [mm.Forget].
//
// Deprecated: use packages source and target.
func (d *TreeDump) Forget(pid int) { mm.Forget(d.current(), pid) }

// Layout calls [lifecycle.Layout].
//
// Deprecated: use packages source and target.
func (d *TreeDump) Layout(ctx context.Context, round int, pids, young []int) (*image.Layout, error) {
	return lifecycle.Layout(ctx, d.current(), round, pids, young)
}

// List calls [lifecycle.List].
//
// Deprecated: use packages source and target.
func (d *TreeDump) List() (all []migrate.Object) { return lifecycle.List(d.current()) }

// LookEarly calls [netsock.LookEarly].
//
// Deprecated: use packages source and target.
func (d *TreeDump) LookEarly(pids []int) (*image.Early, error) {
	return netsock.LookEarly(d.current(), pids)
}

// MayHaveEarly calls [netsock.MayHaveEarly].
//
// Deprecated: use packages source and target.
func (d *TreeDump) MayHaveEarly(pids []int) bool { return netsock.MayHaveEarly(d.current(), pids) }

// NoteEvents calls [anon.NoteEvents].
//
// Deprecated: use packages source and target.
func (d *TreeDump) NoteEvents() error { return anon.NoteEvents(d.current()) }

// NoteHolders calls [lifecycle.NoteHolders].
//
// Deprecated: use packages source and target.
func (d *TreeDump) NoteHolders(tree []int, joined func(pid int) bool) error {
	return lifecycle.NoteHolders(d.current(), tree, joined)
}

// NoteIDs calls [task.NoteIDs].
//
// Deprecated: use packages source and target.
func (d *TreeDump) NoteIDs(ctx context.Context, pids []int) error {
	return task.NoteIDs(ctx, d.current(), pids)
}

// NoteNamespace calls [ns.NoteNamespace].
//
// Deprecated: use packages source and target.
func (d *TreeDump) NoteNamespace(pid int) { ns.NoteNamespace(d.current(), pid) }

// NotePosixMemory calls [file.NotePosixMemory].
//
// Deprecated: use packages source and target.
func (d *TreeDump) NotePosixMemory(m *image.Image) { file.NotePosixMemory(d.current(), m) }

// NoteWaits calls [task.NoteWaits].
//
// Deprecated: use packages source and target.
func (d *TreeDump) NoteWaits(pids []int) error { return task.NoteWaits(d.current(), pids) }

// Objects calls [file.Objects].
//
// Deprecated: use packages source and target.
func (d *TreeDump) Objects() []Object { return file.Objects(d.current()) }

// Own calls [ns.Own].
//
// Deprecated: use packages source and target.
func (d *TreeDump) Own() image.Numbering { return ns.Own(d.current()) }

// PosixMemory calls [file.PosixMemory].
//
// Deprecated: use packages source and target.
func (d *TreeDump) PosixMemory() (all []LeftFile) { return file.PosixMemory(d.current()) }

// SetStreams calls [kind.TreeDump.SetStreams].
//
// Deprecated: use packages source and target.
func (d *TreeDump) SetStreams(s Streams) { d.current().SetStreams(s) }

// StandsIn calls [stdio.StandsIn].
//
// Deprecated: use packages source and target.
func (d *TreeDump) StandsIn() bool { return stdio.StandsIn(d.current()) }

// WarnConnections calls [netsock.WarnConnections].
//
// Deprecated: use packages source and target.
func (d *TreeDump) WarnConnections(m *image.Image) { netsock.WarnConnections(d.current(), m) }

// WarnResidue calls [lifecycle.WarnResidue].
//
// Deprecated: use packages source and target.
func (d *TreeDump) WarnResidue(m *image.Image) { lifecycle.WarnResidue(d.current(), m) }

// Close calls [kind.TreeRestore.Close].
//
// Deprecated: use packages source and target.
func (r *TreeRestore) Close() error { return r.inner.Close() }

// Made calls [ipc.Made].
//
// Deprecated: use packages source and target.
func (r *TreeRestore) Made() IPC { return ipc.Made(r.inner) }

// PutThreads calls [lifecycle.PutThreads].
//
// Deprecated: use packages source and target.
func (r *TreeRestore) PutThreads(index int) error { return lifecycle.PutThreads(r.inner, index) }
