package uring

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kernel/kstate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/parasite"
)

// sourceState is what the source knows about the tree's rings, which it identifies by inode.
type sourceState struct {
	places    map[uint64]kind.Place // where each was last found
	snapshots map[uint64]*snapshot  // from the last Settle
	pinned    map[int]map[image.AddressRange]bool
}

var sourceOf = kind.PerMigration(func() *sourceState {
	return &sourceState{places: make(map[uint64]kind.Place), pinned: make(map[int]map[image.AddressRange]bool)}
})

// A snapshot is a consistent view of a ring.
type snapshot struct {
	*kstate.RingState
	queues, entries []byte
	unconsumed      bool // the SQPOLL thread has entries left to submit
}

// busy reports whether requests are in flight that may complete soon.
func (s *snapshot) busy() bool {
	return len(s.Waiting)+len(s.Unsupported) == 0 && (s.InFlight != len(s.Polls) || s.unconsumed)
}

// eachRing calls f with a duplicate of each ring that one of the processes both maps and has open.
func eachRing(d *kind.TreeDump, pids []int, f func(inode uint64, at kind.Place, fd int) error) error {
	seen := make(map[uint64]bool)
	for _, pid := range pids {
		for _, v := range mm.RingMappings(d, pid) {
			if seen[v.Inode] {
				continue
			}
			fd, ok := duplicateRing(sourceOf(d).places, pid, v.Inode)
			if !ok {
				continue
			}
			seen[v.Inode] = true
			if err := errors.Join(f(v.Inode, sourceOf(d).places[v.Inode], fd), unix.Close(fd)); err != nil {
				return err
			}
		}
	}
	return nil
}

// duplicateRing finds a ring among a process's descriptors. It tries the last known place first, as there may be many.
func duplicateRing(places map[uint64]kind.Place, pid int, inode uint64) (int, bool) {
	try := func(at kind.Place) (int, bool) {
		if link, err := (procfs.Process{PID: pid}).Link(fmt.Sprintf("fd/%d", at.FD)); err != nil || link != mm.RingName {
			return 0, false
		}
		fd, err := at.Duplicate()
		if err != nil {
			return 0, false
		}
		var st unix.Stat_t
		if unix.Fstat(fd, &st) != nil || st.Ino != inode {
			_ = unix.Close(fd)
			return 0, false
		}
		places[inode] = at
		return fd, true
	}
	if at := places[inode]; at.PID == pid {
		if fd, ok := try(at); ok {
			return fd, true
		}
	}
	links, _ := procfs.Process{PID: pid}.FDLinks() // an exited process has none
	for _, l := range links {
		if l.Target != mm.RingName {
			continue
		}
		if fd, ok := try(kind.Place{PID: pid, FD: l.FD}); ok {
			return fd, true
		}
	}
	return 0, false
}

// requestsTake is how long stopped processes wait for their disk requests.
const requestsTake = time.Second

// Settle waits for the disk requests of stopped processes, and takes snapshots of their rings for
// the dump. It must precede the dump of eventfds: a poll that fires afterwards is then reported twice
// at worst, never lost. It reports whether all requests that write to memory have completed.
func Settle(ctx context.Context, d *kind.TreeDump, stopped []*parasite.Process) (idle bool, err error) {
	pids := make([]int, len(stopped))
	for i, p := range stopped {
		pids[i] = p.PID()
	}
	snapshots, deadline := make(map[uint64]*snapshot), time.Now().Add(requestsTake)
	sourceOf(d).snapshots, idle = snapshots, true
	err = eachRing(d, pids, func(inode uint64, at kind.Place, fd int) error {
		for pause := time.Duration(0); ; pause = min(2*pause+50*time.Microsecond, 5*time.Millisecond) {
			s, err := takeSnapshot(d, fd)
			late := time.Now().After(deadline) || len(d.Blockers) > 0
			switch {
			case errors.Is(err, errors.ErrUnsupported): // the dump reports it
				return nil
			case err != nil && late:
				return fmt.Errorf("%w: reading the io_uring instance at %v: %w", kind.ErrTryAgain, at, err)
			case err == nil && (late || !s.busy()):
				snapshots[inode], idle = s, idle && s.InFlight == len(s.Polls)
				return nil
			}
			select {
			case <-ctx.Done():
				return context.Cause(ctx)
			case <-time.After(pause):
			}
			if err == nil {
				if err := deliver(ctx, stopped, s, at, fd); err != nil {
					return fmt.Errorf("completing the io_uring requests of %v: %w", at, err)
				}
			}
		}
	})
	return idle, err
}

var errChanging = errors.New("it keeps changing")

// takeSnapshot reads a ring twice, because its kernel threads are not stopped.
func takeSnapshot(d *kind.TreeDump, fd int) (*snapshot, error) {
	first, err := d.Readers.Rings.Read(fd)
	if err != nil {
		return nil, err
	}
	s := &snapshot{RingState: first}
	if s.Flags&setupNoMmap != 0 {
		s.Unsupported = append(s.Unsupported, "memory of the program's own (IORING_SETUP_NO_MMAP)")
	}
	if unknown := s.Flags &^ setupKnown; unknown != 0 {
		s.Unsupported = append(s.Unsupported, fmt.Sprintf("set-up flags %#x", unknown))
	}
	if len(s.Waiting)+len(s.Unsupported) > 0 || s.busy() {
		return s, nil
	}
	own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	q, err := mapQueue(own, s.RingShape, s.Offsets, unix.PROT_READ)
	if err != nil {
		return nil, err
	}
	defer q.Close()
	s.unconsumed = s.Flags&(setupSQPoll|setupDisabled) == setupSQPoll && q.word(s.Offsets.SQTail).Load() != s.Submitted
	if !d.Inspect {
		s.queues, s.entries = slices.Clone(q.queues), slices.Clone(q.entries)
	}
	if second, err := d.Readers.Rings.Read(fd); err != nil || !reflect.DeepEqual(first, second) {
		return nil, errors.Join(errChanging, err)
	}
	return s, nil
}

// deliver lets the kernel post completions. It does that in the threads that submitted the
// requests, so each of them makes a system call.
func deliver(ctx context.Context, stopped []*parasite.Process, s *snapshot, at kind.Place, fd int) error {
	if s.Flags&setupSQPoll != 0 {
		return enter(fd, 0, 0, enterSQWakeup)
	}
	for _, p := range stopped {
		threads, err := threadsByOwnID(p.PID(), p.ThreadIDs())
		if err != nil {
			return err
		}
		for _, id := range s.Threads {
			i, ok := threads[id]
			if !ok {
				continue
			}
			t := p.Thread(p.ThreadIDs()[i])
			if p.PID() == at.PID && s.Flags&(setupDeferTaskrun|setupIOPoll) != 0 && (s.Issuer == 0 || s.Issuer == id) {
				_, err = t.Syscall(ctx, unix.SYS_IO_URING_ENTER, uintptr(at.FD), 0, 0, enterGetEvents, 0, 0)
			} else {
				_, err = t.Syscall(ctx, unix.SYS_GETPID)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// threadsByOwnID maps the IDs that threads have in their own PID namespace to their indexes in tids.
func threadsByOwnID(pid int, tids []int) (map[int]int, error) {
	indexes, nested := make(map[int]int, len(tids)), true
	for i, tid := range tids {
		if nested {
			status, err := procfs.Process{PID: pid}.ThreadStatus(tid)
			if err != nil {
				return nil, err
			}
			if nested = len(status.NSPIDs) > 1; nested {
				tid = status.NSPIDs[len(status.NSPIDs)-1]
			}
		}
		indexes[tid] = i
	}
	return indexes, nil
}

// NotePinned records the registered buffers of running processes. The kernel writes to them
// without the page tables showing it, so a round calls this before and after its scan.
func NotePinned(d *kind.TreeDump, pids []int) {
	_ = eachRing(d, pids, func(_ uint64, at kind.Place, fd int) error { // only closing can fail
		buffers, _ := d.Readers.Rings.Buffers(fd) // a table that is being replaced has no requests
		notePinned(d, at.PID, buffers)
		return nil
	})
}

func notePinned(d *kind.TreeDump, pid int, buffers []image.RingBuffer) {
	pinned := sourceOf(d).pinned
	for _, b := range buffers {
		if pinned[pid] == nil {
			pinned[pid] = make(map[image.AddressRange]bool)
		}
		const mask = image.PageSize - 1
		pinned[pid][image.AddressRange{Start: b.Range.Start &^ mask, End: (b.Range.End + mask) &^ mask}] = true
	}
}

// Pinned returns the pages of a process that were registered buffers at any time of the migration.
func Pinned(d *kind.TreeDump, pid int) []image.AddressRange {
	return slices.Collect(maps.Keys(sourceOf(d).pinned[pid]))
}

// AwaitRequests is Settle for a pre-copy round, in which requests that do not complete are a blocker.
func AwaitRequests(ctx context.Context, d *kind.TreeDump, stopped []*parasite.Process) error {
	idle, err := Settle(ctx, d, stopped)
	if err == nil && !idle {
		var waiting []string
		for _, s := range sourceOf(d).snapshots {
			waiting = append(waiting, s.Waiting...)
		}
		d.Block(migrate.CodeDescriptor, "try again after the requests complete", "io_uring requests did not complete during pre-copy: %s", cmp.Or(tally(waiting), "disk I/O"))
	}
	return err
}
