package kind

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// With TreeDump.Verify, whatever a BPF pass has provided is read again from /proc and by injected calls.

// ErrInexact says that a shortcut gave another result than the full path.
var ErrInexact = errors.New("verifying kernel state")

// verifyThreads dumps each thread by itself and compares the result with the image.
func (d *ProcessDump) verifyThreads(kinds []Process) error {
	if !d.Verify || len(d.threads) == 0 {
		return nil
	}
	tree, p := *d.TreeDump, &image.Process{PID: d.Process.PID, Shares: d.Process.Shares}
	tree.Findings = &Findings{}
	full := ProcessDump{
		TreeDump: &tree, Ctx: d.Ctx, Proc: d.Proc, Target: d.Target, Process: p,
		batches: make(map[int]*parasite.Batch), statuses: make(map[int]procfs.Status),
	}
	for i := range d.Process.Threads {
		p.Threads, full.models = append(p.Threads, image.Thread{TID: d.Process.Threads[i].TID}), append(full.models, i)
	}
	if err := full.read(kinds); err != nil {
		return err
	}
	if len(tree.Blockers) > 0 && len(d.Blockers) == 0 {
		return fmt.Errorf("%w: only the full dump found that %v", ErrInexact, tree.Blockers[0])
	}
	for i := range p.Threads {
		p.Threads[i].Pending = d.Process.Threads[i].Pending // signals keep arriving
		// No shortcut reads the XSAVE area, and its encoding can change when the thread runs injected calls.
		p.Threads[i].XState = d.Process.Threads[i].XState
		if err := SameFields(&d.Process.Threads[i], &p.Threads[i]); err != nil {
			return fmt.Errorf("thread %d: %w", p.Threads[i].TID, err)
		}
	}
	return nil
}

// SameFields compares two structs, and names the first field in which they differ.
func SameFields[T any](quick, full *T) error {
	a, b := reflect.ValueOf(quick).Elem(), reflect.ValueOf(full).Elem()
	for i := range a.NumField() {
		if x, y := a.Field(i).Interface(), b.Field(i).Interface(); !reflect.DeepEqual(x, y) {
			return fmt.Errorf("%w: %s is %.100v, but the full path gives %.100v", ErrInexact, a.Type().Field(i).Name, fmt.Sprint(x), fmt.Sprint(y))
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
