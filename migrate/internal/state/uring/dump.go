package uring

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
)

// File handles the descriptor of a ring.
var File = kind.File{Dump: dumpRing, Check: checkRing, Open: openRing}

// Tree ties the mappings to their rings, and creates rings during pre-copy.
var Tree = kind.Tree{Dump: finishDump, Restore: createOutside}

const withoutRing = "restart the program with io_uring disabled"

func dumpRing(d *kind.ProcessDump, o *kind.OpenFile, f *image.File) error {
	if o.In != nil {
		d.PassOver(o, f)
		return nil
	}
	s, err := snapshotOf(d.TreeDump, o)
	if errors.Is(err, errors.ErrUnsupported) {
		refuse(d, o, f, withoutRing+", or use a kernel with BTF (CONFIG_DEBUG_INFO_BTF)", "that cannot be read on this kernel")
		return nil
	}
	switch {
	case err != nil:
		return err
	case len(s.Unsupported) > 0:
		refuse(d, o, f, withoutRing, "with "+strings.Join(s.Unsupported, " and ")+", which cannot be migrated")
	case len(s.Waiting) > 0:
		refuse(d, o, f, "try again after the requests complete, or "+withoutRing, "with pending requests that cannot be migrated: "+tally(s.Waiting))
	case d.Baseline != nil && !isIdle(s.RingState):
		return fmt.Errorf("%w: %v has just become busy", kind.ErrTryAgain, o)
	case s.busy():
		refuse(d, o, f, "try again after the requests complete", fmt.Sprintf("with %d requests that did not complete within %v", s.InFlight-len(s.Polls), requestsTake))
	default:
		return describe(d, o, f, s)
	}
	return nil
}

// snapshotOf returns the snapshot that Settle took, or a new one of a ring that is not mapped.
func snapshotOf(d *kind.TreeDump, o *kind.OpenFile) (*snapshot, error) {
	if s := sourceOf(d).snapshots[o.Stat.Ino]; s != nil {
		return s, nil
	}
	fd, err := o.Duplicate()
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	return takeSnapshot(d, fd)
}

// refuse reports a ring, and puts a file in its place that lets the dump continue.
func refuse(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, hint, why string) {
	d.Block(migrate.CodeDescriptor, hint, "%v is %s, an io_uring instance %s", o, o.Link, why)
	f.Kind, f.Path, f.Ring = image.FileDevice, "/dev/null", nil
}

// tally lists each name once, with its count if it is repeated.
func tally(names []string) string {
	var all []string
	for names = slices.Sorted(slices.Values(names)); len(names) > 0; {
		n := 1
		for n < len(names) && names[n] == names[0] {
			n++
		}
		if all = append(all, names[0]); n > 1 {
			all[len(all)-1] += fmt.Sprintf(" (%d)", n)
		}
		names = names[n:]
	}
	return strings.Join(all, ", ")
}

// describe translates a snapshot's kernel addresses into descriptors, and its thread IDs into indexes.
func describe(d *kind.ProcessDump, o *kind.OpenFile, f *image.File, s *snapshot) error {
	tids := make([]int, len(d.Process.Threads))
	for i := range tids {
		tids[i] = d.Process.Threads[i].TID
	}
	threads, err := threadsByOwnID(d.Proc.PID, tids)
	if err != nil {
		return err
	}
	files := newFinder(d)
	defer files.Close()
	var problem, hint string
	thread := func(id int, what string) int {
		index, ok := threads[id]
		if !ok {
			problem, hint = what+" a thread that has exited or is in another process", withoutRing
		}
		return index
	}
	descriptor := func(fd int, what string) int {
		if fd < 0 {
			problem, hint = what+" that the process has no descriptor for", "make the program keep the descriptor open, or "+withoutRing
		}
		return fd
	}
	r := &image.Ring{
		RingShape: s.RingShape, Offsets: s.Offsets, Queues: s.queues, Entries: s.entries,
		Counters: image.RingCounters{Submitted: s.Submitted - uint32(len(s.Polls)), Completed: s.Completed},
		PollCPU:  s.PollCPU, PollIdle: s.PollIdle, Clock: s.Clock, MaxWorkers: s.MaxWorkers, Overflow: s.Overflow,
		FileSlots: s.FileSlots, AllocRange: s.AllocRange, BufferSlots: s.BufferSlots, Buffers: s.Buffers,
	}
	if s.Flags&(setupSingleIssuer|setupDisabled) == setupSingleIssuer {
		r.Issuer = thread(s.Issuer, "that is bound to")
	}
	for _, p := range s.Polls {
		if p.FD = descriptor(files.byFile(p.File, p.FD), "that polls a file"); s.Flags&setupSQPoll != 0 {
			p.Thread = 0
		} else {
			p.Thread = thread(p.Thread, "with a poll from")
		}
		r.Polls = append(r.Polls, p.RingPoll)
	}
	for _, file := range s.Files {
		fd := descriptor(files.byFile(file.File, -1), fmt.Sprintf("with a registered file (slot %d)", file.Slot))
		r.Files = append(r.Files, image.RingFile{Slot: file.Slot, FD: fd, Tag: file.Tag})
	}
	if s.Event != 0 {
		r.Event = &image.RingEvent{FD: descriptor(files.byPrivate(s.Event), "with a registered eventfd"), Async: s.EventAsync}
	}
	for _, a := range s.Aliases {
		r.Aliases = append(r.Aliases, image.RingAlias{Thread: thread(a.Thread, "that is registered by"), Slot: a.Slot})
	}
	if files.err != nil {
		return files.err
	}
	if f.Ring = r; problem != "" {
		refuse(d, o, f, hint, problem)
	}
	notePinned(d.TreeDump, d.Proc.PID, s.Buffers)
	return nil
}

// A finder looks up a process's descriptors by kernel address. It returns -1 if there is none.
type finder struct {
	*kind.Duplicator
	d               *kind.ProcessDump
	files, privates map[uint64]int
	complete        bool
	err             error
}

func newFinder(d *kind.ProcessDump) *finder {
	f := &finder{Duplicator: kind.NewDuplicator(), d: d, files: make(map[uint64]int), privates: make(map[uint64]int)}
	f.err = f.Add(d.Proc.PID)
	return f
}

func (f *finder) learn(fd int) error {
	own, err := f.Duplicate(kind.Place{PID: f.d.Proc.PID, FD: fd})
	if err != nil {
		return err
	}
	defer unix.Close(own)
	file, err := f.d.Readers.Rings.File(own)
	if err != nil {
		return err
	}
	private, err := f.d.Readers.Rings.Private(own)
	f.files[file], f.privates[private] = fd, fd
	return err
}

func (f *finder) find(in map[uint64]int, address uint64) int {
	if _, ok := in[address]; !ok && !f.complete {
		fds, err := f.d.Proc.FDs()
		for i := 0; i < len(fds) && err == nil; i++ {
			err = f.learn(fds[i])
		}
		f.complete, f.err = true, errors.Join(f.err, err)
	}
	if fd, ok := in[address]; ok {
		return fd
	}
	return -1
}

func (f *finder) byFile(address uint64, likely int) int {
	if _, ok := f.files[address]; !ok && likely >= 0 {
		_ = f.learn(likely) // it may be closed
	}
	return f.find(f.files, address)
}

func (f *finder) byPrivate(address uint64) int { return f.find(f.privates, address) }

// finishDump adds the mappings, and checks the rings that several processes use.
func finishDump(d *kind.TreeDump) error {
	dumpMappings(d)
	for _, o := range d.Open[mm.RingName] {
		ring := d.Image.Files[o.Index].Ring
		if pids := users(d.Image, o.Index); ring != nil && len(pids) > 1 && isBound(ring.RingShape) {
			d.Block(migrate.CodeDescriptor, "try again after the other processes have executed a program or exited",
				"%v is an io_uring instance with IORING_SETUP_SQPOLL or IORING_SETUP_SINGLE_ISSUER that processes %v share", o, pids)
		}
	}
	return nil
}

// dumpMappings adds the mappings of rings to the image, now that their files are known.
func dumpMappings(d *kind.TreeDump) {
	for i := range d.Image.Processes {
		p := &d.Image.Processes[i]
		if p.Shares.Memory() {
			continue
		}
		for _, v := range mm.RingMappings(d, p.PID) {
			rings := d.Open[mm.RingName]
			switch at := slices.IndexFunc(rings, func(o *kind.OpenFile) bool { return o.Stat.Ino == v.Inode }); {
			case at < 0:
				d.Block(migrate.CodeMapping, withoutRing, "process %d maps %s at %#x, but no process in the tree has that ring open", p.PID, mm.RingName, v.Start)
			case d.Image.Files[rings[at].Index].Ring == nil: // already reported
			case v.Offset != offsetSQRing && v.Offset != offsetCQRing && v.Offset != offsetSQEs:
				d.Block(migrate.CodeMapping, withoutRing, "process %d maps offset %#x of %s, which cannot be migrated", p.PID, v.Offset, mm.RingName)
			default:
				v.File = rings[at].Index
				p.Memory.Rings = append(p.Memory.Rings, v.RingMapping)
			}
		}
	}
}
