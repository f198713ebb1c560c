package resource

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/hostnet"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kstate"
	"github.com/pagurus-project/pagurus/parasite"
	"github.com/pagurus-project/pagurus/tcprepair"
	"github.com/pagurus-project/pagurus/tcprepair/inet"
	"github.com/pagurus-project/pagurus/tcprepair/udp"
)

// A TreeDump is what is known at the source of a tree over the whole time of
// its migration. Objects and the files behind mappings keep their place in the
// image from round to round. Where nobody has them any more they are empty.
type TreeDump struct {
	*Findings
	AllowDegraded bool
	// Inspect says that this is a preflight: nothing is done to the process that
	// could disturb it.
	Inspect bool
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
	// CarryLimits has those of control groups go along.
	CarryLimits bool
	// DropConnections is as in migrate.Options.
	DropConnections bool
	// Tracker reads the conntrack entries of the tree's connections.
	Tracker hostnet.Tracker
	// Syslog and UnixSockets are as in migrate.Options.
	Syslog, UnixSockets migrate.Outside

	host    image.Host
	readers Readers
	digests *Digests
	init    int         // the first process of a namespace of ours that the tree is in; 0: it is in none
	ownIDs  map[int]int // there, by this host's

	image         *image.Image // being taken
	mapped        []image.File // behind mappings, at the beginning of image.Files
	mappedIndex   map[mappedKey]image.Index
	flags         map[int]map[uint64]procfs.VMFlags // of mappings by their start, as last read, by process
	rings         map[int]bool                      // processes that had some of AIO among them
	spaces        map[int]uint32                    // of processes
	noticed       map[string]sysvNotice             // who has used System V objects while the tree ran
	nextSpace     uint32
	objects       []image.Object
	objectFiles   []*os.File // an open file of each object, to read it
	objectIndex   map[fileID]image.Index
	objectHeld    map[image.Index]bool // by what the present layout, or the image, consists of
	objectsSent   int                  // how many the layouts had
	written       map[image.Index]bool // objects that the tree has, or had, open for writing
	mappedShared  map[image.Index]bool // or mapped for writing
	asked         map[askedFile]bool   // whether the destination lacks them
	needed        map[string]bool      // directories and links that what goes along needs, of the present look
	looksAt       []int                // the processes, likewise
	askedAhead    bool                 // about what is new, likewise
	frozen        bool                 // the tree stands still
	summedUp      map[string]bool      // files that were open, by their links
	otherNames    map[fileID]string    // of files that have lost the one by which they were opened
	sharing       *sharing
	streams       Streams
	logsFound     []*openFile        // of others, in the image being taken
	pipesFound    []*pipeFound       // of the image being taken; nil: a named one
	leaves        bool               // a stream of that is to be at home here
	standsIn      bool               // and a process is to stay
	settings      tcprepair.Settings // of the image being taken
	early         sentEarly
	network       uint64 // the cookie of our network namespace; 0: not asked yet
	waits         waits
	outsiders     outsiders
	clocksRead    time.Time              // when the image's clocks were read
	pipes         map[fileID]image.Index // of the image being taken
	sockets       map[uint32]unixEnd     // likewise
	leftTerminals map[int]bool           // controlling terminals that stay behind, by their devices
	masters       map[int]*openFile      // of the terminals of the image being taken, by number
	slaves        []*openFile            // their other ends
	unixEnds      []unixSocketFound      // those that were not connected with their other ends yet
	last          []func() error         // what is to be done when all processes have been read
	disarmed      []*openFile            // timers of the image being taken that seem to be
	passing       bool                   // something is on its way in unix sockets of the image being taken
	loose         []unixSocketFound      // connections of it whose other ends seem to be
	unowned       bool                   // sockets at addresses that go along seem to be on their way in the tree, as nobody has them open
	open          map[string][]*openFile // descriptions of the image being taken, each once, by what /proc says they are
}

// fileID identifies a file on this host.
type fileID struct {
	device, inode uint64
	segment       bool // of System V shared memory, which counts by itself on the same device
}

func idOf(st *unix.Stat_t) fileID { return fileID{device: st.Dev, inode: st.Ino} }

// mappedKey identifies the file behind a mapping as the destination will open it.
type mappedKey struct {
	fileID
	path  string
	write bool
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
	Tasks       *kstate.TaskReader
	IPC         *kstate.IPCReader
	Pending     *kstate.PendingReader
}

// NewTreeDump starts with nothing known. The readers and the digests may be
// shared among dumps.
func NewTreeDump(host image.Host, readers Readers, digests *Digests) *TreeDump {
	return &TreeDump{
		Findings: &Findings{}, host: host, readers: readers, digests: digests,
		mappedIndex: make(map[mappedKey]image.Index), flags: make(map[int]map[uint64]procfs.VMFlags),
		noticed: make(map[string]sysvNotice), rings: make(map[int]bool),
		spaces: make(map[int]uint32), nextSpace: processSpace, summedUp: make(map[string]bool),
		objectIndex: make(map[fileID]image.Index), objectHeld: make(map[image.Index]bool),
		written: make(map[image.Index]bool), asked: make(map[askedFile]bool), needed: make(map[string]bool),
		mappedShared: make(map[image.Index]bool), otherNames: make(map[fileID]string),
	}
}

// SetStreams says what is to become of standard streams that lead out of the tree.
func (d *TreeDump) SetStreams(s Streams) { d.streams = s }

// Close closes the files of the objects, and ends what was made for threads to
// look at.
func (d *TreeDump) Close() error {
	errs := []error{d.outsiders.close()}
	for _, f := range d.objectFiles {
		if f != nil {
			errs = append(errs, f.Close())
		}
	}
	d.objectFiles = nil
	return errors.Join(errs...)
}

// Object is an object and an open file to read it by; nil if nobody has it any more.
type Object struct {
	image.Object
	File    *os.File
	Written bool // the tree has, or had, it open for writing
	Mapped  bool // or a shared mapping through which it can write
}

// Objects lists all objects that were ever met.
func (d *TreeDump) Objects() []Object {
	all := make([]Object, len(d.objects))
	for i := range all {
		all[i] = Object{d.objects[i], d.objectFiles[i], d.written[i], d.mappedShared[i]}
	}
	return all
}

// Spaces of processes are numbered from processSpace on, those of objects from
// objectSpace on.
const (
	processSpace = 1
	objectSpace  = 1 << 20
)

// space is the number of a process's private memory.
func (d *TreeDump) space(pid int) uint32 {
	space, ok := d.spaces[pid]
	if !ok {
		space = d.nextSpace
		d.spaces[pid] = space
		d.nextSpace++
	}
	return space
}

// Forget says that a process has ended, or has other memory by now.
func (d *TreeDump) Forget(pid int) {
	delete(d.spaces, pid)
	delete(d.flags, pid)
	delete(d.rings, pid)
}

// Layout reads how the address spaces of running processes look. Those are left out that have none, as they end,
// or execute a program. Blockers count of the first process alone: others may have ended by the freeze, which looks again.
//
// Many a young process is gone soon. What such ones have is read, as that makes the freeze shorter, but the destination
// need not make it.
func (d *TreeDump) Layout(ctx context.Context, round int, pids, young []int) (*image.Layout, error) {
	l := &image.Layout{Round: round}
	d.frozen = false
	d.beginLook(slices.Concat(pids, young))
	if err := d.askAhead(ctx); err != nil {
		return nil, err
	}
	if err := d.findDetached(); err != nil {
		return nil, err
	}
	objects := 0
	for i, pid := range slices.Concat(pids, young) {
		blockers := len(d.Blockers)
		state, err := d.state(ctx, procfs.Process{PID: pid})
		if i > 0 {
			d.Blockers = d.Blockers[:blockers]
		}
		if err != nil && !isGone(err) {
			return nil, err
		}
		if i >= len(pids) {
			continue
		}
		objects = len(d.objects)
		if err == nil && (state.Shares.Memory() || slices.ContainsFunc(state.Mappings, func(m image.Mapping) bool { return m.Backing == image.BackingKernel })) {
			l.Processes = append(l.Processes, state)
		}
	}
	if err := errors.Join(d.dropObjects(), d.noticeSystemV(slices.Concat(pids, young)), d.AddDigests(ctx, d.mapped)); err != nil {
		return nil, err
	}
	var err error
	if l.Surroundings, err = d.surroundings(); err != nil {
		return nil, err
	}
	d.objectsSent = max(d.objectsSent, objects)
	l.Files, l.Objects = slices.Clone(d.mapped), slices.Clone(d.objects[:objects])
	mapped := make(map[image.Index]bool)
	for i := range l.Processes {
		noteMapped(mapped, l.Processes[i].Mappings)
	}
	clearUnmapped(l.Files, mapped)
	if len(l.Processes) > 0 {
		b := behind{leader: l.Processes[0].PID, session: l.Processes[0].SID}
		for i := range l.Processes {
			l.Processes[i].SID = b.sessionOf(l.Processes[i].SID)
		}
	}
	return l, nil
}

// beginLook forgets what the last look has found.
func (d *TreeDump) beginLook(pids []int) {
	clear(d.objectHeld)
	clear(d.needed)
	d.looksAt, d.askedAhead = pids, false
	for _, dir := range d.Mirrored {
		d.need(filepath.Dir(dir))
	}
}

func noteMapped(mapped map[image.Index]bool, mappings []image.Mapping) {
	for i := range mappings {
		mapped[mappings[i].File] = true
	}
}

// clearUnmapped puts one that every host has in the place of files that are not mapped.
func clearUnmapped(files []image.File, mapped map[image.Index]bool) {
	for i := range files {
		if !mapped[i] {
			files[i] = image.File{Kind: image.FileDevice, Path: os.DevNull, Object: image.None, Pipe: image.None, Socket: image.None}
		}
	}
}

// state reads what a round has to know of a process.
func (d *TreeDump) state(ctx context.Context, p procfs.Process) (image.ProcessState, error) {
	s := image.ProcessState{PID: p.PID}
	stat, err := p.Stat()
	if err != nil {
		return s, err
	}
	s.PPID, s.SID, s.TTY, s.ExitSignal = stat.PPID, stat.SID, stat.TTY, stat.ExitSignal
	if d.leftTerminals[s.TTY] {
		s.TTY = 0
	}
	if s.Shares = d.sharesWithParent(p.PID, s.PPID); !s.Shares.Memory() {
		s.Space = d.space(p.PID)
		if s.Mappings, err = d.mappings(p); err != nil {
			return s, err
		}
	}
	if s.Threads, err = p.Threads(); err != nil {
		return s, err
	}
	if s.Threads = leaderFirst(p.PID, d.noteOwn(s.Threads...)); len(s.Threads) == 0 || s.Threads[0] != p.PID {
		return s, procfs.ErrGone
	}
	if err := d.findObjects(p); err != nil {
		return s, err
	}
	return s, d.sumUp(ctx, p)
}

// isGone reports that there was nothing to be read of a process as it has ended.
func isGone(err error) bool { return errors.Is(err, procfs.ErrGone) || errors.Is(err, unix.ESRCH) }

func leaderFirst(pid int, tids []int) []int {
	if i := slices.Index(tids, pid); i > 0 {
		tids = slices.Insert(slices.Delete(tids, i, i+1), 0, pid)
	}
	return tids
}

// Dump takes the image of processes whose threads are all stopped. It makes
// remote calls in them and has released its memory there when it returns.
func (d *TreeDump) Dump(ctx context.Context, stopped []*parasite.Process) (*image.Image, error) {
	d.image = &image.Image{Version: image.Version, Host: d.host, Checkpoint: d.Checkpoint}
	d.settings, d.early.known = make(tcprepair.Settings), make(map[*inet.Option]bool)
	d.pipes, d.sockets, d.open = make(map[fileID]image.Index), make(map[uint32]unixEnd), make(map[string][]*openFile)
	d.disarmed, d.passing, d.loose, d.unixEnds, d.last = nil, false, nil, nil, nil
	d.masters, d.slaves, d.pipesFound, d.logsFound, d.leaves = make(map[int]*openFile), nil, nil, nil, false
	d.frozen = true
	var pids []int
	for _, target := range stopped {
		pids = append(pids, target.PID())
	}
	d.beginLook(pids)
	for i, target := range stopped {
		d.image.Processes = append(d.image.Processes, image.Process{PID: target.PID()})
		p := &d.image.Processes[i]
		stat, err := procfs.Process{PID: p.PID}.Stat()
		if err != nil {
			return nil, err
		}
		p.PPID, p.PGID, p.SID, p.TTY, p.ExitSignal = stat.PPID, stat.PGID, stat.SID, stat.TTY, stat.ExitSignal
		p.Shares, p.JobStopped, p.Memory.Exe = d.sharesWithParent(p.PID, p.PPID), target.First().JobStopped(), image.None
		d.noteOwn(append(target.ThreadIDs(), p.PID)...) // which is not among them if it has exited
		for _, tid := range leaderFirst(target.PID(), target.ThreadIDs()) {
			p.Threads = append(p.Threads, image.Thread{TID: tid})
		}
	}
	// The mappings come first: later ours are among them.
	for i, target := range stopped {
		p, mem := procfs.Process{PID: target.PID()}, &d.image.Processes[i].Memory
		if d.image.Processes[i].Shares.Memory() {
			continue
		}
		mem.Space = d.space(p.PID)
		var err error
		if mem.Mappings, err = d.mappings(p); err != nil {
			return nil, err
		}
		if mem.AIO, err = d.dumpContexts(ctx, p); err != nil {
			return nil, err
		}
		if mem.Exe, err = d.executable(p); err != nil {
			return nil, err
		}
	}
	d.image.Files = slices.Clone(d.mapped)
	mapped := make(map[image.Index]bool)
	for i := range d.image.Processes {
		mem := &d.image.Processes[i].Memory
		mapped[mem.Exe] = true
		noteMapped(mapped, mem.Mappings)
	}
	clearUnmapped(d.image.Files, mapped)
	if err := d.readClocks(stopped[0].PID()); err != nil {
		return nil, err
	}
	if err := d.readProcesses(ctx, stopped); err != nil {
		for _, target := range stopped {
			err = errors.Join(err, target.ReleaseScratch(ctx))
		}
		return nil, err
	}
	d.checkInherited()
	d.settleSessions()
	if err := d.runLast(); err != nil {
		return nil, err
	}
	d.checkTerminals()
	if err := errors.Join(d.settlePipes(), d.settleTerminals(), d.settleLogs(), d.settleStandIn()); err != nil {
		return nil, err
	}
	if err := errors.Join(d.findDetached(), d.dropObjects()); err != nil {
		return nil, err
	}
	d.image.Objects = slices.Clone(d.objects)
	var err error
	if d.image.Surroundings, err = d.surroundings(); err != nil {
		return nil, err
	}
	if !d.Inspect { // else NoteHolders has just told who has what is attached
		if err := d.checkAttached(); err != nil {
			return nil, err
		}
	}
	if err := d.lookAtDisarmed(); err != nil {
		return nil, err
	}
	return d.image, d.checkStaying()
}

// atLast leaves f to be done when all processes have been read.
func (d *TreeDump) atLast(f func() error) { d.last = append(d.last, f) }

// runLast does what atLast has left, and connects the unix sockets that were found.
func (d *TreeDump) runLast() error {
	for _, f := range d.last {
		if err := f(); err != nil {
			return err
		}
	}
	d.last = nil
	err := d.connectUnixSockets()
	d.unixEnds = nil
	return err
}
