package writetrack

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/btf"
	"github.com/cilium/ebpf/link"
	"github.com/cilium/ebpf/ringbuf"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/kmem"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/extent"
)

const (
	ringBytes  = 16 << 20 // about 120,000 events
	maxCalls   = 8192
	maxSeeking = 1 << 14
	drainEvery = 20 * time.Millisecond
	maxWatched = 1 << 19
)

// A Key names a file by the kernel's device number of its superblock. It is not unique:
// the subvolumes of a Btrfs file system, and the layers of an overlay, reuse inode numbers.
type Key struct{ Device, Inode uint64 }

// KeyOf makes a key from the numbers in /proc/PID/maps.
func KeyOf(major, minor uint32, inode uint64) Key {
	return Key{uint64(major)<<20 | uint64(minor), inode}
}

// A Change is what happened to one file.
type Change struct {
	Written extent.Builder
	// Reshaped says that space was allocated or freed within Written.
	Reshaped bool
	// Mapped ranges may be modified from now on without further events.
	Mapped extent.Builder
	// Addresses are those of the mappings, each in its own process.
	Addresses extent.Builder
	// Submitted ranges may be modified until the AIO requests have completed.
	Submitted extent.Builder
}

// Changes are the events between two calls of Take.
type Changes struct {
	// Files also has the files that are not watched, but were mapped or written by AIO.
	Files map[Key]*Change
	// Truncated is what truncate(2) has cut off some unknown files.
	Truncated extent.Set
	// Altered are addresses in the tree. A mapping there may from now on modify any part of its file.
	Altered extent.Builder
	// Devices are the file systems on which any file may have changed.
	Devices map[uint64]bool
	// Unnotified says that the metadata of any file may have changed without an inotify event.
	Unnotified bool
	// Untraced says that any file may change from now on, with a new change time as the only sign.
	Untraced bool
	// LostWrites says that any watched file may have changed. LostMappings says
	// that any file may also change later without an event.
	LostWrites, LostMappings bool
}

func noChanges() Changes {
	return Changes{Files: make(map[Key]*Change), Devices: make(map[uint64]bool)}
}

// A Tracker collects the changes to the files that it watches.
type Tracker struct {
	watched, ring, counters *ebpf.Map
	groups                  *ebpf.Map // the tree's cgroups
	seeks                   *ebpf.Map // counts of lseek calls, by struct file
	calls                   *ebpf.Map // events of calls in progress, by thread
	attached                []attachment
	seesRequests            bool // of io_uring
	mounts                  mounts
	counted                 [counterCount]uint64 // at the last Take
	stop                    chan struct{}
	draining                sync.WaitGroup

	mu      sync.Mutex
	reader  *ringbuf.Reader
	changes Changes
	err     error
}

// Start attaches the programs. The tree is all processes in or below the directories of
// some version 2 cgroups. It needs BTF, CAP_BPF and CAP_PERFMON.
func Start(cgroups []string) (*Tracker, error) {
	defer runtime.KeepAlive(kmem.Cache())
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	t := &Tracker{changes: noChanges(), stop: make(chan struct{})}
	if err := t.start(types, cgroups); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	t.draining.Go(func() {
		ticker := time.NewTicker(drainEvery)
		defer ticker.Stop()
		for {
			select {
			case <-t.stop:
				return
			case <-ticker.C:
				t.mu.Lock()
				t.drainLocked()
				t.mu.Unlock()
			}
		}
	})
	return t, nil
}

func (t *Tracker) start(types *btf.Spec, cgroups []string) (err error) {
	var errs [6]error
	t.watched, errs[0] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 16, ValueSize: 1, MaxEntries: maxWatched, Flags: unix.BPF_F_NO_PREALLOC})
	t.ring, errs[1] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.RingBuf, MaxEntries: ringBytes})
	t.counters, errs[2] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 8 * counterCount, MaxEntries: 1})
	t.calls, errs[3] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 8, ValueSize: eventBytes, MaxEntries: maxCalls})
	t.seeks, errs[4] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.LRUHash, KeySize: 8, ValueSize: 8, MaxEntries: maxSeeking})
	t.groups, errs[5] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.CGroupArray, KeySize: 4, ValueSize: 4, MaxEntries: uint32(len(cgroups))})
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	for i, path := range cgroups {
		dir, err := os.Open(path)
		if err == nil {
			err = errors.Join(t.groups.Put(uint32(i), uint32(dir.Fd())), dir.Close())
		}
		if err != nil {
			return fmt.Errorf("following the cgroup %s: %w", path, err)
		}
	}
	if t.reader, err = ringbuf.NewReader(t.ring); err != nil {
		return err
	}
	t.reader.SetDeadline(time.Unix(1, 0)) // never wait
	t.seesRequests = slices.ContainsFunc(requestTracepoints, func(name string) bool { return t.attach(types, name, (*assembler).request) == nil })
	if err := t.attach(types, "sys_exit", (*assembler).exit); err != nil { // first, as it removes what the other records
		return err
	}
	if err := t.attach(types, "sys_enter", (*assembler).enter); err != nil {
		return err
	}
	t.mounts, err = readMounts()
	return err
}

// An attachment is a running program.
type attachment struct {
	program *ebpf.Program
	link    link.Link
}

func (t *Tracker) attach(types *btf.Spec, tracepoint string, build func(*assembler)) error {
	a := &assembler{Tracker: t, types: types}
	if build(a); a.err != nil {
		return a.err
	}
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: "pagurus_writes", Type: ebpf.RawTracepoint, Instructions: a.code, License: "Dual MIT/GPL"})
	if err != nil {
		return fmt.Errorf("loading the program for %s: %w", tracepoint, err)
	}
	l, err := link.AttachRawTracepoint(link.RawTracepointOptions{Name: tracepoint, Program: program})
	if err != nil {
		return errors.Join(fmt.Errorf("attaching to %s: %w", tracepoint, err), program.Close())
	}
	t.attached = append(t.attached, attachment{program, l})
	return nil
}

// Watch adds a file, given its mount ID (STATX_MNT_ID). It reports false if writes to the file
// cannot be tracked; mappings are reported even then, unless the key is zero. The tracker may be nil.
func (t *Tracker) Watch(mount, inode uint64, path string) (Key, bool) {
	if t == nil {
		return Key{}, false
	}
	m, known := t.mounts.byID[mount]
	if !known {
		return Key{}, false
	}
	key := Key{m.device, inode}
	return key, m.traced && !t.mounts.isBacking(path) && t.watched.Put(&key, uint8(1)) == nil
}

// Forget removes all files that have a key.
func (t *Tracker) Forget(key Key) {
	_ = t.watched.Delete(&key) // at worst, its events keep coming
}

// Take returns all changes that completed before the call and were not returned yet.
func (t *Tracker) Take() (Changes, error) {
	var counted [counterCount]uint64
	if err := t.counters.Lookup(uint32(0), &counted); err != nil {
		return Changes{}, fmt.Errorf("reading the count of dropped file events: %w", err)
	}
	for _, a := range t.attached { // the kernel skips a program that is already running on the same CPU
		stats, err := a.program.Stats()
		if err != nil {
			return Changes{}, fmt.Errorf("reading the count of missed file events: %w", err)
		}
		counted[lostMappings] += stats.RecursionMisses
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.drainLocked()
	c := t.changes
	rose := func(counter int) bool { return counted[counter] != t.counted[counter] }
	c.LostWrites, c.LostMappings = rose(lostWrites) || rose(lostMappings), rose(lostMappings)
	c.Untraced, c.Unnotified = rose(untraced), c.Unnotified || rose(unnotified)
	t.changes, t.counted = noChanges(), counted
	return c, t.err
}

// drainLocked reads the events that are in the ring now.
func (t *Tracker) drainLocked() {
	const recordBytes = eventBytes + unix.BPF_RINGBUF_HDR_SZ
	var record ringbuf.Record
	for left := t.reader.AvailableBytes() / recordBytes; left > 0 && t.err == nil; {
		switch err := t.reader.ReadInto(&record); {
		case err == nil:
			t.changes.note(record.RawSample)
			left--
		case !errors.Is(err, os.ErrDeadlineExceeded):
			t.err = fmt.Errorf("reading file events: %w", err)
		}
	}
}

// Close detaches the programs. The tracker may be nil.
func (t *Tracker) Close() error {
	if t == nil {
		return nil
	}
	close(t.stop)
	t.draining.Wait()
	var errs []error
	for _, a := range t.attached {
		errs = append(errs, a.link.Close(), a.program.Close())
	}
	if t.reader != nil {
		errs = append(errs, t.reader.Close())
	}
	return errors.Join(append(errs, t.watched.Close(), t.ring.Close(), t.counters.Close(), t.calls.Close(), t.seeks.Close(), t.groups.Close())...)
}
