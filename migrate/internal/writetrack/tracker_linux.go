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
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/internal/extent"
)

const (
	ringBytes  = 16 << 20 // about 140,000 events
	maxCalls   = 8192
	drainEvery = 20 * time.Millisecond
	maxWatched = 1 << 19
)

// A Key identifies a file by the kernel's device number of its superblock.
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
	// Submitted ranges may be modified until the AIO requests have completed.
	Submitted extent.Builder
}

// Changes are the events between two calls of Take.
type Changes struct {
	// Files also has the files that are not watched, but were mapped or written by AIO.
	Files map[Key]*Change
	// Truncated is what truncate(2) has cut off some unknown files.
	Truncated extent.Set
	// LostWrites says that any watched file may have changed. LostMappings says
	// that any file may also change later without an event.
	LostWrites, LostMappings bool
}

// A Tracker collects the changes to the files that it watches.
type Tracker struct {
	watched, ring, dropped *ebpf.Map
	calls                  *ebpf.Map // events of calls in progress, by thread
	attached               []attachment
	devices                map[uint64]uint64 // of traced file systems, by mount ID
	losses                 [2]uint64         // writes and mappings, at the last Take
	stop                   chan struct{}
	draining               sync.WaitGroup

	mu      sync.Mutex
	reader  *ringbuf.Reader
	changes Changes
	err     error
}

// Start attaches the programs. It needs BTF, CAP_BPF and CAP_PERFMON.
func Start() (*Tracker, error) {
	defer runtime.KeepAlive(kmem.Cache())
	types, err := kmem.Types()
	if err != nil {
		return nil, err
	}
	t := &Tracker{devices: make(map[uint64]uint64), changes: Changes{Files: make(map[Key]*Change)}, stop: make(chan struct{})}
	if err := t.start(types); err != nil {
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

func (t *Tracker) start(types *btf.Spec) (err error) {
	var errs [4]error
	t.watched, errs[0] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 16, ValueSize: 1, MaxEntries: maxWatched, Flags: unix.BPF_F_NO_PREALLOC})
	t.ring, errs[1] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.RingBuf, MaxEntries: ringBytes})
	t.dropped, errs[2] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Array, KeySize: 4, ValueSize: 16, MaxEntries: 1})
	t.calls, errs[3] = ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 8, ValueSize: eventBytes, MaxEntries: maxCalls})
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	if t.reader, err = ringbuf.NewReader(t.ring); err != nil {
		return err
	}
	t.reader.SetDeadline(time.Unix(1, 0))                                  // never wait
	if err := t.attach(types, "sys_exit", (*assembler).exit); err != nil { // first, as it removes what the other records
		return err
	}
	if err := t.attach(types, "sys_enter", (*assembler).enter); err != nil {
		return err
	}
	return t.readMounts()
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

// fileSystems are local, and report the kernel's own inode numbers in stat(2).
var fileSystems = []string{"ext2", "ext3", "ext4", "xfs", "btrfs", "f2fs", "tmpfs"}

func (t *Tracker) readMounts() error {
	mounts, err := procfs.Mounts()
	if err != nil {
		return err
	}
	for _, m := range mounts {
		if slices.Contains(fileSystems, m.FSType) {
			t.devices[uint64(m.ID)] = KeyOf(uint32(m.Major), uint32(m.Minor), 0).Device
		}
	}
	return nil
}

// Watch adds a file, given its mount ID (STATX_MNT_ID). It reports false if
// writes to the file cannot be tracked. The tracker may be nil.
func (t *Tracker) Watch(mount, inode uint64) (Key, bool) {
	if t == nil {
		return Key{}, false
	}
	device, ok := t.devices[mount]
	key := Key{device, inode}
	return key, ok && t.watched.Put(&key, uint8(1)) == nil
}

// Forget removes a file.
func (t *Tracker) Forget(key Key) {
	_ = t.watched.Delete(&key) // at worst, its events keep coming
}

// Take returns all changes that completed before the call and were not returned yet.
func (t *Tracker) Take() (Changes, error) {
	var losses [2]uint64
	if err := t.dropped.Lookup(uint32(0), &losses); err != nil {
		return Changes{}, fmt.Errorf("reading the count of dropped file events: %w", err)
	}
	for _, a := range t.attached { // the kernel skips a program that is already running on the same CPU
		stats, err := a.program.Stats()
		if err != nil {
			return Changes{}, fmt.Errorf("reading the count of missed file events: %w", err)
		}
		losses[lostMappings] += stats.RecursionMisses
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.drainLocked()
	c := t.changes
	c.LostWrites, c.LostMappings = losses != t.losses, losses[lostMappings] != t.losses[lostMappings]
	t.changes, t.losses = Changes{Files: make(map[Key]*Change)}, losses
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
	return errors.Join(append(errs, t.watched.Close(), t.ring.Close(), t.dropped.Close(), t.calls.Close())...)
}
