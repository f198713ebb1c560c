package image

import (
	"errors"
	"fmt"
	"math"
	"path"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/vmflags"
)

// MaxProcesses is how many a tree may have. Each takes a thread of both agents.
const MaxProcesses = 4000

// Bounds of single values.
const (
	maxAddress     = 1<<47 - PageSize // the end of user space with four-level page tables
	maxID          = 1 << 22          // PIDs and TIDs (PID_MAX_LIMIT)
	maxFD          = 1 << 30
	maxPath        = 4096
	maxSignal      = 64
	maxXState      = 16 << 10
	sigInfoSize    = 128
	maxPipe        = 1 << 30
	protectionKeys = 16 // pkeys(7)

	maxSegments = 8192 // LDT_ENTRIES (arch/x86/include/uapi/asm/ldt.h)

	maxTerminals      = 1 << 20 // NR_UNIX98_PTY_MAX (include/linux/devpts_fs.h)
	controlCharacters = 19      // NCCS (include/uapi/asm-generic/termbits.h)

	maxRelayID   = 64  // and of its token and migration
	maxRelayHost = 512 // its name or address
	maxRelays    = 256 // each takes a process of root's and descriptors of the agent

	creating = 0o1100     // O_CREAT and O_TRUNC, which no open file has any more (do_dentry_open, fs/open.c)
	unnamed  = 0o20000000 // __O_TMPFILE, by which to open a directory is to make a file
)

// ErrInvalid says that an image contradicts itself or its bounds.
var ErrInvalid = errors.New("invalid image")

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrInvalid, fmt.Sprintf(format, args...))
}

// Validate checks every range, order and reference.
func (m *Image) Validate() error {
	if m.Version != Version {
		return fmt.Errorf("the image has format version %d, but this program supports version %d: %w", m.Version, Version, errors.ErrUnsupported)
	}
	if len(m.Processes) == 0 || len(m.Processes) > MaxProcesses {
		return invalid("process count %d is out of range", len(m.Processes))
	}
	spaces := make(map[uint32]bool)
	if err := validateObjects(m.Objects, spaces); err != nil {
		return err
	}
	if err := validateSurroundings(&m.Surroundings); err != nil {
		return err
	}
	masters := make(map[Index]bool)
	for i := range m.Files {
		f := &m.Files[i]
		if err := m.validateFile(f); err != nil {
			return fmt.Errorf("file %d: %w", i, err)
		}
		if f.Kind == FileTerminal && f.Master { // which cannot be opened again
			if masters[f.Terminal] {
				return invalid("terminal %d has two masters", f.Terminal)
			}
			masters[f.Terminal] = true
		}
	}
	if err := m.validateRings(); err != nil {
		return err
	}
	relays := len(m.Relays())
	for i, p := range m.Pipes {
		held := 0
		for _, piece := range p.Content {
			held += len(piece)
		}
		if p.Bytes < 0 || p.Bytes > maxPipe || held > p.Bytes {
			return invalid("pipe %d holds %d of %d bytes", i, held, p.Bytes)
		}
		if err := p.Relay.validate(); err != nil {
			return fmt.Errorf("pipe %d: %w", i, err)
		}
	}
	if relays > maxRelays {
		return invalid("%d standard streams need a relay, more than the limit of %d; use --stdio detach to write output to log files instead", relays, maxRelays)
	}
	if err := m.Life.validate(); err != nil || m.Life != nil && !m.Life.Input {
		return errors.Join(invalid("invalid relay to the proxy process"), err)
	}
	for i := range m.Terminals {
		if err := m.Terminals[i].validate(); err != nil {
			return fmt.Errorf("terminal %d: %w", i, err)
		}
	}
	if err := m.validateSockets(); err != nil {
		return err
	}
	if err := m.validateTunDevices(); err != nil {
		return err
	}
	if err := m.validateIPC(); err != nil {
		return err
	}
	if m.Waiting < 0 {
		return invalid("negative accept queue length %d", m.Waiting)
	}
	if err := m.TimeWaits.validate(); err != nil {
		return err
	}
	for i := range m.Tracked {
		if err := m.Tracked[i].validate(); err != nil {
			return err
		}
	}
	for _, s := range m.Orphans {
		if s == nil || !s.State.Shut() {
			return invalid("a closed connection is empty or not shut down")
		}
		if err := s.Validate(); err != nil {
			return fmt.Errorf("a closed connection: %w", err)
		}
	}
	for _, p := range m.Addresses {
		if !p.IsValid() {
			return invalid("invalid service address")
		}
	}
	ids, outside := make(map[int]bool), make(map[int]bool)
	for i := range m.Processes {
		p := &m.Processes[i]
		if err := claimParent(outside, ids, p.PID, p.PPID); err != nil {
			return err
		}
		if err := p.validate(m, spaces, ids); err != nil {
			return fmt.Errorf("process %d: %w", p.PID, err)
		}
	}
	return errors.Join(m.Workload.validate(), validateInit(ids, m.Workload.Container()))
}

// validate accepts that there is none, too. The ID becomes part of a file's name.
func (r *Relay) validate() error {
	const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567" // of rand.Text
	if r == nil {
		return nil
	}
	if max(len(r.Token), len(r.Migration)) > maxRelayID || max(len(r.Host), len(r.Address)) > maxRelayHost {
		return invalid("stream %.40q has names that are too long", r.ID)
	}
	if len(r.ID) > maxRelayID || strings.Trim(r.ID, letters) != "" || len(r.Unsent) > MaxUnsent || r.Input && len(r.Unsent) > 0 {
		return invalid("stream %.40q has an invalid ID or amount of unsent data (%d bytes)", r.ID, len(r.Unsent))
	}
	return nil
}

func (t *Terminal) validate() error {
	if t.Number < 0 || t.Number > maxTerminals || len(t.Settings.Characters) != controlCharacters {
		return invalid("invalid terminal number (%d) or control character count (%d)", t.Number, len(t.Settings.Characters))
	}
	for _, q := range []*TerminalQueue{&t.Input, &t.Output} {
		if len(q.Taken) > MaxTerminal || len(q.Behind) > MaxTerminal || !slices.IsSorted(q.Ends) ||
			len(q.Ends) > 0 && (q.Ends[0] < 0 || q.Ends[len(q.Ends)-1] >= len(q.Taken)) {
			return invalid("invalid terminal buffer: %d and %d bytes, %d line ends", len(q.Taken), len(q.Behind), len(q.Ends))
		}
	}
	return t.Relay.validate()
}

// Validate checks every range, order and reference of a layout.
func (l *Layout) Validate() error {
	if l.Round < 0 || len(l.Processes) > MaxProcesses {
		return invalid("round %d or process count %d is out of range", l.Round, len(l.Processes))
	}
	spaces := make(map[uint32]bool)
	if err := validateObjects(l.Objects, spaces); err != nil {
		return err
	}
	if err := validateSurroundings(&l.Surroundings); err != nil {
		return err
	}
	for i := range l.Files {
		if err := validatePath(l.Files[i].Path); err != nil {
			return fmt.Errorf("file %d: %w", i, err)
		}
	}
	ids, outside := make(map[int]bool), make(map[int]bool)
	for _, p := range l.Processes {
		if err := claimParent(outside, ids, p.PID, p.PPID); err != nil {
			return err
		}
		if err := p.Shares.validate(ids[p.PPID], p.Space); err != nil {
			return fmt.Errorf("process %d: %w", p.PID, err)
		}
		if p.Space == 0 && (p.Forked || len(p.Mappings) > 0) {
			return invalid("process %d has mappings but no memory space", p.PID)
		}
		if p.Space != 0 {
			if err := claimSpace(spaces, p.Space); err != nil {
				return err
			}
		}
		if err := validateMappings(p.Mappings, len(l.Files), len(l.Objects)); err != nil {
			return fmt.Errorf("process %d: %w", p.PID, err)
		}
		if err := claimIDs(ids, p.PID, p.Threads); err != nil {
			return err
		}
	}
	return validateInit(ids, l.Container)
}

// isPageSize reports a size that huge pages can have, or 0.
func isPageSize(bytes uint64) bool {
	const smallest = 2 << 20
	return bytes == 0 || bytes >= smallest && bytes&(bytes-1) == 0
}

func validateObjects(objects []Object, spaces map[uint32]bool) error {
	for i, o := range objects {
		switch o.Kind {
		case ObjectSharedAnonymous, ObjectMemfd, ObjectDeletedFile, ObjectSegment, ObjectCarried:
		default:
			return invalid("object %d is of unknown kind %q", i, o.Kind)
		}
		if o.ID < 0 || o.ID > math.MaxInt32 {
			return invalid("object %d has the invalid ID %d", i, o.ID)
		}
		if o.Bytes > 1<<62 || o.Held > 1<<62 || !isPageSize(o.HugePage) {
			return invalid("object %d has an invalid size (%d bytes, %d allocated) or page size", i, o.Bytes, o.Held)
		}
		if len(o.Name) > maxPath || strings.ContainsRune(o.Name, 0) {
			return invalid("object %d has an invalid name", i)
		}
		if o.Kind == ObjectDeletedFile || o.Kind == ObjectCarried {
			if err := validatePath(o.Name); err != nil {
				return fmt.Errorf("object %d: %w", i, err)
			}
		}
		if o.Carried != nil {
			if err := o.Carried.validate(); err != nil {
				return fmt.Errorf("object %d: %w", i, err)
			}
		}
		if err := claimSpace(spaces, o.Space); err != nil {
			return err
		}
	}
	return nil
}

// validate wants no other flag of clone(2), and somebody to share with.
func (s Shares) validate(hasParent bool, space uint32) error {
	if s&^(SharesMemory|SharesDirectories|SharesFiles|SharesHandlers) != 0 || s != 0 && !hasParent || s.Memory() && space != 0 {
		return invalid("invalid clone flags %#x", s)
	}
	return nil
}

func claimSpace(spaces map[uint32]bool, space uint32) error {
	if space == 0 || spaces[space] {
		return invalid("memory space %d is zero or used twice", space)
	}
	spaces[space] = true
	return nil
}

// claimParent checks that parents come before their children, so that nobody is an ancestor of his own.
// Outside are the parents that were not met before.
func claimParent(outside, ids map[int]bool, pid, ppid int) error {
	if !ids[ppid] {
		outside[ppid] = true
	}
	if outside[pid] {
		return invalid("process %d is listed after its child", pid)
	}
	return nil
}

// claimIDs checks that the ids of a process and its threads, the leader first,
// are in range and used once.
func claimIDs(ids map[int]bool, pid int, tids []int) error {
	if len(tids) == 0 || tids[0] != pid {
		return invalid("process %d: the first thread listed is not the main thread", pid)
	}
	for _, tid := range tids {
		if tid < 1 || tid >= maxID || ids[tid] {
			return invalid("thread ID %d is used twice or out of range", tid)
		}
		ids[tid] = true
	}
	return nil
}

// validatePath accepts absolute, clean paths.
func validatePath(p string) error {
	if len(p) == 0 || len(p) > maxPath || strings.ContainsRune(p, 0) || !path.IsAbs(p) || path.Clean(p) != p {
		return invalid("path %q is not a clean absolute path", p)
	}
	return nil
}

func validateRange(r AddressRange) error {
	if r.Start >= r.End || r.End > maxAddress || r.Start%PageSize != 0 || r.End%PageSize != 0 {
		return invalid("address range %#x-%#x is empty, unaligned or out of bounds", r.Start, r.End)
	}
	return nil
}

func validateMappings(mappings []Mapping, files, objects int) error {
	var end uint64
	for i := range mappings {
		m := &mappings[i]
		if err := validateRange(m.AddressRange); err != nil {
			return err
		}
		if m.Start < end {
			return invalid("mapping at %#x overlaps the previous mapping", m.Start)
		}
		end = m.End
		if m.Prot&^7 != 0 || m.Flags >= vmflags.End || !isPageSize(m.HugePage) || m.Offset%PageSize != 0 || m.Offset > 1<<62 || m.Key < 0 || m.Key >= protectionKeys || m.Policy.Home < 0 || m.Policy.Home > 64 || len(m.Name) > maxPath || strings.ContainsRune(m.Name, 0) {
			return invalid("mapping at %#x has invalid attributes", m.Start)
		}
		for j, f := range m.Fresh {
			if err := validateRange(f); err != nil || j > 0 && f.Start < m.Fresh[j-1].End || f.Start < m.Start || f.End > m.End {
				return invalid("mapping at %#x has an invalid newly mapped range %#x-%#x", m.Start, f.Start, f.End)
			}
		}
		ok := false
		switch m.Backing {
		case BackingAnonymous:
			ok = !m.Shared
		case BackingFile:
			ok = m.File >= 0 && m.File < files
		case BackingObject:
			ok = m.Object >= 0 && m.Object < objects
		case BackingKernel:
			ok = strings.HasPrefix(m.Name, "[")
		}
		if !ok {
			return invalid("mapping at %#x is inconsistent with its backing %q", m.Start, m.Backing)
		}
	}
	return nil
}

func (m *Image) validateFile(f *File) error {
	within := func(i Index, n int) bool { return i >= 0 && i < n }
	ok := false
	switch f.Kind {
	case FileRegular, FileDirectory, FilePath:
		ok = (f.Identity != nil || f.Removed != nil && f.Kind != FileRegular) && validatePath(f.Path) == nil
	case FileNamespace:
		ok = slices.Contains(Namespaces, f.Path) && (f.Of == 0 || f.Of > 1 && f.Of < maxID || f.Of == 1 && m.Workload.Container())
	case FileInherited:
		ok = slices.Contains(StreamNames, f.Path) || m.Workload != nil && slices.Contains(m.Workload.Provided, f.Path)
	case FileHungUp:
		ok = true
	case FileGroup:
		ok = f.Path != "" && path.Base(f.Path) == f.Path && !strings.ContainsRune(f.Path, 0) && f.Path != ".."
	case FileDevice, FileKernel, FileLog:
		ok = validatePath(f.Path) == nil
	case FileObject:
		ok = within(f.Object, len(m.Objects))
	case FilePipe:
		ok = within(f.Pipe, len(m.Pipes)) && (f.Path == "" || f.Identity != nil && validatePath(f.Path) == nil)
	case FileTerminal:
		ok = within(f.Terminal, len(m.Terminals)) && (f.Path == "" || validatePath(f.Path) == nil)
	case FileQueue:
		ok = within(f.Queue, len(m.PosixQueues))
	case FileSocket:
		ok = within(f.Socket, len(m.Sockets))
	case FileTCP:
		ok = f.TCP != nil && (f.Early != 0 || f.TCP.Validate() == nil) // that was done when it came
	case FileUDP:
		ok = f.UDP != nil && f.UDP.Validate() == nil
	case FileNetlink:
		ok = f.Netlink != nil
	case FileRaw:
		ok = f.Raw != nil && f.Raw.Validate() == nil && f.Unread >= 0
	case FilePacket:
		ok = f.Packet != nil && f.Packet.Validate() == nil && f.Unread >= 0
	case FileTun:
		ok = f.Tun != nil && (f.Tun.Device == "" || m.TunDevice(f.Tun.Device) != nil)
	case FileEvent:
		ok = f.Event != nil
	case FileTimer:
		ok = f.Timer != nil && f.Timer.Value >= 0 && f.Timer.Interval >= 0
	case FileFanotify:
		ok = f.Fanotify != nil && !slices.ContainsFunc(f.Fanotify.Marks, func(m FanotifyMark) bool { return validatePath(m.Path) != nil })
	case FileInotify:
		ok = f.Inotify != nil && !slices.ContainsFunc(f.Inotify.Watches, func(w InotifyWatch) bool {
			return w.Holder != nil && !within(w.Holder.Process, len(m.Processes))
		})
	case FileProcess:
		ok = (f.Of == 0 || f.Of > 1 && f.Of < maxID || f.Of == 1 && m.Workload.Container()) && endsProcess(f.Status)
	case FileRing:
		ok = f.Ring != nil
	case FileSignal:
		ok = true
	case FileEpoll:
		ok = true
		for _, w := range f.Epoll {
			ok = ok && w.FD >= 0 && w.FD < maxFD && within(w.File, len(m.Files))
		}
	}
	only := func(kind FileKind, has bool) bool { return !has || f.Kind == kind } // others look for these parts, whatever the kind
	ok = ok && only(FileTCP, f.TCP != nil) && only(FileUDP, f.UDP != nil) && only(FileInotify, f.Inotify != nil) && only(FileFanotify, f.Fanotify != nil)
	ok = ok && (f.Removed == nil || f.Removed.Target == "" || f.Kind == FilePath)
	ok = ok && only(FileTun, f.Tun != nil)
	ok = ok && (f.Owner == nil || f.Owner.ID >= 0 && f.Owner.ID < maxID)
	if !ok || f.Position < 0 || f.Flags&creating != 0 || f.Removed != nil && f.Flags&unnamed != 0 {
		return invalid("file of kind %q has missing or out-of-range fields", f.Kind)
	}
	if f.Inotify != nil {
		if err := f.Inotify.Validate(); err != nil {
			return err
		}
	}
	return validateLocks(f.Locks, len(m.Files), false)
}

func validateLocks(locks []Lock, files int, posix bool) error {
	for _, l := range locks {
		if (l.Kind == LockPOSIX) != posix || l.Start < 0 || l.Len < 0 || posix && (l.File < 0 || l.File >= files) {
			return invalid("invalid %q lock at offset %d for %d bytes", l.Kind, l.Start, l.Len)
		}
	}
	return nil
}

func (p *Process) validate(m *Image, spaces map[uint32]bool, ids map[int]bool) error {
	if len(p.Threads) == 0 {
		return invalid("the process has no threads")
	}
	tids := p.ThreadIDs()
	if err := claimIDs(ids, p.PID, tids); err != nil {
		return err
	}
	if err := p.Shares.validate(ids[p.PPID], p.Memory.Space); err != nil {
		return err
	}
	if !p.Shares.Memory() || len(p.Memory.Mappings) > 0 {
		if err := claimSpace(spaces, p.Memory.Space); err != nil {
			return err
		}
	}
	if err := p.Memory.validate(m); err != nil {
		return err
	}
	if err := errors.Join(validatePath(p.Root), validatePath(p.Cwd)); err != nil {
		return err
	}
	last := -1
	for _, d := range p.Descriptors {
		if d.FD <= last || d.FD >= maxFD || d.File < 0 || d.File >= len(m.Files) {
			return invalid("descriptor %d (file %d) is out of order or out of range", d.FD, d.File)
		}
		last = d.FD
	}
	if err := validateLocks(p.Locks, len(m.Files), true); err != nil {
		return err
	}
	for _, e := range p.Ended {
		if err := claimIDs(ids, e.PID, []int{e.PID}); err != nil {
			return err
		}
		if !endsProcess(e.Status) {
			return invalid("zombie process %d has the invalid exit status %#x", e.PID, e.Status)
		}
	}
	const firstJobStop, lastJobStop = 20, 22 // SIGTSTP, SIGTTIN, SIGTTOU
	if p.StopSignal != 0 && (p.StopSignal < firstJobStop || p.StopSignal > lastJobStop) {
		return invalid("signal %d does not stop a process", p.StopSignal)
	}
	for _, a := range p.Actions {
		if a.Signal < 1 || a.Signal > maxSignal {
			return invalid("action for invalid signal %d", a.Signal)
		}
	}
	if err := validateSignals(p.Pending); err != nil {
		return err
	}
	for _, t := range p.IntervalTimers {
		if t.Which < 0 || t.Which > 2 || t.Value < 0 || t.Interval < 0 {
			return invalid("invalid interval timer %d", t.Which)
		}
	}
	for _, t := range p.Timers {
		if t.ID < 0 || t.Value < 0 || t.Interval < 0 {
			return invalid("invalid timer %d", t.ID)
		}
	}
	if len(p.Limits) > 64 || len(p.Switches) > 64 {
		return invalid("too many resource limits (%d) or prctl settings (%d)", len(p.Limits), len(p.Switches))
	}
	for i := range p.Threads {
		if err := p.Threads[i].validate(); err != nil {
			return fmt.Errorf("thread %d: %w", p.Threads[i].TID, err)
		}
	}
	return nil
}

// endsProcess reports a status of wait(2) that tells of a process's end: by exit(2), or a signal that kills who does not
// handle it (signal(7)).
func endsProcess(status int) bool {
	const firstHarmless, lastHarmless, windowChange = 17, 23, 28 // SIGCHLD to SIGURG, SIGWINCH
	signal := status & 0x7f
	if signal == 0 {
		return status&^0xff00 == 0
	}
	return status&^0xff == 0 && signal <= maxSignal && signal != windowChange && (signal < firstHarmless || signal > lastHarmless)
}

func (mem *Memory) validate(m *Image) error {
	if err := validateMappings(mem.Mappings, len(m.Files), len(m.Objects)); err != nil {
		return err
	}
	if mem.Exe < None || mem.Exe >= len(m.Files) {
		return invalid("the executable's file index %d is out of range", mem.Exe)
	}
	for _, g := range mem.Guards {
		if err := validateRange(g); err != nil {
			return err
		}
	}
	for _, a := range mem.AIO {
		if validateRange(a.Ring) != nil || a.Head < 0 || a.Requests <= 0 || a.Requests > math.MaxInt32 || len(a.Events)%AIOEventBytes != 0 || uint64(len(a.Events)) >= a.Ring.Bytes() {
			return invalid("invalid AIO context at %#x for %d requests, with %d bytes of events", a.Ring.Start, a.Requests, len(a.Events))
		}
	}
	for _, r := range mem.PacketRings {
		if validateRange(r.AddressRange) != nil || r.Prot&^7 != 0 || r.File < 0 || r.File >= len(m.Files) || m.Files[r.File].Kind != FilePacket {
			return invalid("invalid mapping of a packet ring at %#x", r.Start)
		}
	}
	if len(mem.Auxv) > 16*64 {
		return invalid("auxiliary vector of %d bytes is too large", len(mem.Auxv))
	}
	if len(mem.Segments) > maxSegments {
		return invalid("too many local descriptor table entries (%d)", len(mem.Segments))
	}
	return nil
}

func (t *Thread) validate() error {
	if len(t.Name) > 15 || len(t.XState) > maxXState || len(t.Affinity) > 1024 {
		return invalid("thread name (%d bytes), XSAVE state (%d) or affinity mask (%d) is too large", len(t.Name), len(t.XState), len(t.Affinity))
	}
	if t.Policy.Home != 0 { // only mappings have one (set_mempolicy_home_node(2))
		return invalid("a thread's memory policy cannot have a home node (%d)", t.Policy.Home)
	}
	if len(t.Credentials.Groups) > 65536 {
		return invalid("too many groups (%d)", len(t.Credentials.Groups))
	}
	for _, f := range t.Filters {
		// BPF_MAXINSNS instructions of eight bytes (include/uapi/linux/bpf_common.h).
		if len(f.Program) == 0 || len(f.Program)%8 != 0 || len(f.Program) > 4096*8 {
			return invalid("invalid seccomp filter size of %d bytes", len(f.Program))
		}
	}
	return validateSignals(t.Pending)
}

func validateSignals(infos [][]byte) error {
	for _, info := range infos {
		if len(info) != sigInfoSize {
			return invalid("invalid siginfo size of %d bytes", len(info))
		}
	}
	return nil
}
