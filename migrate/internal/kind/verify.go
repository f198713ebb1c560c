package kind

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/cpu"
)

// With TreeDump.Verify, whatever a BPF pass has provided is read again from /proc and by injected calls.

// ErrInexact says that a shortcut gave another result than the full path.
var ErrInexact = errors.New("verifying kernel state")

// verifySettings dumps the settings again, each thread by itself and without a baseline, and compares the result with the image.
func (d *ProcessDump) verifySettings(kinds []Process) error {
	if !d.Verify || len(d.threads) == 0 {
		return nil
	}
	quick := *d.Process
	tree, p := *d.TreeDump, &image.Process{PID: quick.PID, Shares: quick.Shares}
	tree.Findings = &Findings{}
	full := ProcessDump{TreeDump: &tree, Ctx: d.Ctx, Proc: d.Proc, Held: Held{PID: d.PID, Target: d.Target}, Process: p}
	for i := range quick.Threads {
		p.Threads, full.models = append(p.Threads, image.Thread{TID: quick.Threads[i].TID}), append(full.models, i)
	}
	if err := full.read(kinds); err != nil {
		return err
	}
	if len(tree.Blockers) > 0 && len(d.Blockers) == 0 {
		return fmt.Errorf("%w: only the full dump found that %v", ErrInexact, tree.Blockers[0])
	}
	for i := range p.Threads {
		alignThread(&p.Threads[i], &quick.Threads[i], d.Baseline != nil)
		if err := SameFields(&quick.Threads[i], &p.Threads[i]); err != nil {
			return fmt.Errorf("thread %d: %w", p.Threads[i].TID, err)
		}
	}
	if d.Baseline == nil {
		return nil
	}
	if err := sameProcess(&quick, p, d.Proc); err != nil {
		return fmt.Errorf("process %d: %w", p.PID, err)
	}
	return nil
}

// alignThread removes from a full dump the differences that only come from reading it later.
func alignThread(full, quick *image.Thread, proven bool) {
	full.Pending = quick.Pending // signals keep arriving
	if !proven || cpu.SameRegisters(full.XState, quick.XState) {
		full.XState = quick.XState
	}
	if full.Call == nil || quick.Call == nil {
		return
	}
	full.Call.Remaining = quick.Call.Remaining
	if nr := full.Call.Nr; nr == unix.SYS_EPOLL_WAIT || nr == unix.SYS_EPOLL_PWAIT { // its timeout counts down
		const r10 = 7 * 8
		full.Call.Args[3] = quick.Call.Args[3]
		copy(full.Registers[r10:r10+8], quick.Registers[r10:])
	}
}

// sameProcess compares the part of a proven process that does not belong to a thread.
func sameProcess(quick, full *image.Process, proc procfs.Process) error {
	stat, err := proc.Stat()
	if err != nil {
		return err
	}
	full.PPID, full.PGID, full.SID, full.TTY, full.ExitSignal = stat.PPID, stat.PGID, stat.SID, stat.TTY, stat.ExitSignal
	// These are read by the same code either way.
	full.Threads, full.Pending, full.Ended, full.Descriptors, full.Locks = quick.Threads, quick.Pending, quick.Ended, quick.Descriptors, quick.Locks
	full.Root, full.Cwd, full.CwdRemoved, full.Umask = quick.Root, quick.Cwd, quick.CwdRemoved, quick.Umask
	m, q := &full.Memory, &quick.Memory
	m.Space, m.Mappings, m.Exe, m.Resident, m.AIO = q.Space, q.Mappings, q.Exe, q.Resident, q.AIO
	if sameTimers(quick.IntervalTimers, full.IntervalTimers) {
		full.IntervalTimers = quick.IntervalTimers
	}
	if err := SameFields(q, m); err != nil {
		return err
	}
	return SameFields(quick, full)
}

// sameTimers allows for the time between two readings, in which a timer may also have expired.
func sameTimers(quick, full []image.IntervalTimer) bool {
	const slack = int64(time.Second)
	if len(quick) != 1 || len(full) > 1 {
		return false
	}
	if len(full) == 0 || full[0].Value == 0 {
		return quick[0].Value < 10*slack
	}
	return quick[0].Interval == full[0].Interval && max(quick[0].Value-full[0].Value, full[0].Value-quick[0].Value) < slack
}

// SameFields compares two structs, and names the first field in which they differ.
func SameFields[T any](quick, full *T) error {
	a, b := reflect.ValueOf(quick).Elem(), reflect.ValueOf(full).Elem()
	for i := range a.NumField() {
		if x, y := a.Field(i).Interface(), b.Field(i).Interface(); !reflect.DeepEqual(x, y) {
			return fmt.Errorf("%w: %s is %.100v in the fast dump and %.100v in the full one; if another program has just changed it, try again", ErrInexact, a.Type().Field(i).Name, fmt.Sprint(x), fmt.Sprint(y))
		}
	}
	return nil
}

// verifyTable compares the result of InspectTable with /proc.
func (d *ProcessDump) verifyTable(open []OpenFile) error {
	fds, err := d.Proc.FDs()
	if err != nil {
		return err
	}
	if !slices.EqualFunc(fds, open, func(fd int, o OpenFile) bool { return fd == o.FD }) {
		return fmt.Errorf("%w: %d descriptors were found, but /proc lists %v", ErrInexact, len(open), fds)
	}
	return InParallel(len(open), func(i int) error {
		o := &open[i]
		if o.Socket != nil || o.Facts == nil {
			return nil
		}
		if err := d.verifyFile(o); err != nil {
			return fmt.Errorf("%v: %w", o, err)
		}
		return nil
	})
}

// fileView is what the dump takes from a [kstate.File].
type fileView struct {
	Link                  string
	File                  FileID
	Access                [3]uint32 // mode, owner and group
	Flags, MountID, Locks int
	Position, FileSystem  int64
	Count, Semaphore      string
	WriteHint             uint64
	Owner, Signal         int
	Size, Capacity        int64
	Modified              unix.Timespec
	Empty, AtLink         bool
}

func (d *ProcessDump) verifyFile(o *OpenFile) error {
	f, full := o.Facts, OpenFile{PID: o.PID, FD: o.FD}
	if err := full.Inspect(); err != nil {
		return err
	}
	view := func(o *OpenFile) fileView {
		return fileView{Link: o.Link, File: IDOf(&o.Stat), Access: [3]uint32{o.Stat.Mode, o.Stat.Uid, o.Stat.Gid}, Flags: o.Info.Flags, MountID: o.Info.MountID, Locks: len(o.Info.Locks), FileSystem: o.fsType}
	}
	if o.fsType != 0 {
		if _, err := full.FileSystem(); err != nil {
			return err
		}
	}
	quick, want := view(o), view(&full)
	if d.Sharing == nil || len(d.Sharing.FDs[o.Link]) == 0 { // or another process may be moving it
		quick.Position, want.Position = o.Info.Position, full.Info.Position
		if f.Entry != nil && isLocal(f) {
			quick.Size, want.Size, quick.Modified, want.Modified = o.Stat.Size, full.Stat.Size, o.Stat.Mtim, full.Stat.Mtim
		}
	}
	quick.AtLink, want.AtLink = o.AtLink, o.AtLink && SamePath(o.Link, o.Path())
	if d.OwnsPipe(o) {
		quick.Capacity, quick.Empty = int64(f.Pipe.Slots)*image.PageSize, f.Pipe.Empty
		if err := readPipeState(&full, &want); err != nil {
			return err
		}
	}
	want.Count, _ = full.Info.Value("eventfd-count")
	if f.IsEvent {
		quick.Count = strconv.FormatUint(f.Count, 16)
	}
	if text, shown := full.Info.Value("eventfd-semaphore"); shown {
		quick.Semaphore, want.Semaphore = strconv.FormatBool(f.Semaphore), strconv.FormatBool(text == "1")
	}
	if f.Plain && f.Flags&unix.O_PATH == 0 {
		quick.WriteHint = f.WriteHint
		if err := readControls(&full, &want); err != nil {
			return err
		}
	}
	return SameFields(&quick, &want)
}

func readControls(o *OpenFile, into *fileView) error {
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	var owner OwnerABI
	err = errors.Join(FcntlOf(fd, unix.F_GETOWN_EX, &owner), FcntlOf(fd, unix.F_GET_RW_HINT, &into.WriteHint))
	if into.Owner = int(owner.ID); err == nil {
		into.Signal, err = unix.FcntlInt(uintptr(fd), unix.F_GETSIG, 0)
	}
	return err
}

func readPipeState(o *OpenFile, into *fileView) error {
	fd, err := o.Duplicate()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	capacity, err := unix.FcntlInt(uintptr(fd), unix.F_GETPIPE_SZ, 0)
	if err != nil {
		return err
	}
	unread, err := unix.IoctlGetInt(fd, unix.TIOCINQ)
	into.Capacity, into.Empty = int64(capacity), unread == 0
	return err
}
