package dirty

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// Suspects finds the ranges in which soft-dirty bits may have been lost (see [LosesWrites]).
//
// A write is missed only if its page was made writable without a fault. Just two things do that:
// mprotect(2), which reports its mapping to perf events as mmap(2) does, and NUMA balancing.
// The ranges are not attributed to processes, so those that share an address space, or are forked
// later, need no bookkeeping.
//
// Its methods may be called from any goroutine.
type Suspects struct {
	online  []byte // the CPUs that have a ring
	stop    chan struct{}
	reading sync.WaitGroup

	mu    sync.Mutex
	rings []perfRing
	found []Range
	lost  bool // events were lost since the last Take
}

// Everything is the range of all addresses.
var Everything = Range{Start: 0, End: 1 << 57}

const (
	onlineCPUs    = "/sys/devices/system/cpu/online"
	numaBalancing = "/proc/sys/kernel/numa_balancing"

	ringBytes = 256 << 10
	// maxRecordBytes is more than a record with the longest path.
	maxRecordBytes = unix.PathMax + 256
	drainEvery     = 10 * time.Millisecond
	// maxSuspects bounds the list between two calls of join.
	maxSuspects = 1 << 14
)

var errNUMABalancing = errors.New("NUMA balancing is enabled (sysctl kernel.numa_balancing)")

func checkNUMABalancing() error {
	if mode, err := os.ReadFile(numaBalancing); err == nil && strings.TrimSpace(string(mode)) != "0" {
		return errNUMABalancing
	}
	return nil
}

// WatchSuspects watches the processes in the cgroup with the given directory. It watches
// the whole host if the directory is empty or perf events cannot be limited to it.
func WatchSuspects(group string) (*Suspects, error) {
	if err := checkNUMABalancing(); err != nil {
		return nil, err
	}
	online, err := os.ReadFile(onlineCPUs)
	if err != nil {
		return nil, err
	}
	s := &Suspects{online: online, stop: make(chan struct{})}
	dir, err := os.Open(group)
	if err == nil {
		err = s.open(int(dir.Fd()), unix.PERF_FLAG_PID_CGROUP)
		_ = dir.Close() // only read
	}
	if err != nil {
		err = s.open(-1, 0)
	}
	if err != nil {
		return nil, fmt.Errorf("watching mprotect with perf events: %w", err)
	}
	s.reading.Go(func() {
		tick := time.NewTicker(drainEvery)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				s.drain()
			case <-s.stop:
				return
			}
		}
	})
	return s, nil
}

func (s *Suspects) open(target, flags int) error {
	for span := range strings.SplitSeq(strings.TrimSpace(string(s.online)), ",") {
		from, to, isRange := strings.Cut(span, "-")
		first, err := strconv.Atoi(from)
		last := first
		if err == nil && isRange {
			last, err = strconv.Atoi(to)
		}
		for cpu := first; err == nil && cpu <= last; cpu++ {
			var ring perfRing
			if ring, err = openRing(target, cpu, flags); err == nil {
				s.rings = append(s.rings, ring)
			}
		}
		if err != nil {
			return errors.Join(err, s.closeRings())
		}
	}
	return nil
}

// Take returns the ranges that were made writable since the last call, in order.
// It returns [Everything] if that is not known.
func (s *Suspects) Take() []Range {
	s.drain()
	online, _ := os.ReadFile(onlineCPUs) // an error counts as a change
	s.mu.Lock()
	defer s.mu.Unlock()
	found := join(s.found)
	if s.lost || !bytes.Equal(online, s.online) || checkNUMABalancing() != nil {
		found = []Range{Everything}
	}
	s.found, s.lost = nil, false
	return found
}

func (s *Suspects) drain() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ring := range s.rings {
		s.lost = !ring.drain(func(r Range) { s.found = append(s.found, r) }) || s.lost
	}
	if len(s.found) > 2*maxSuspects {
		if s.found = join(s.found); len(s.found) > maxSuspects {
			s.found, s.lost = nil, true
		}
	}
}

// Close ends the watch.
func (s *Suspects) Close() error {
	close(s.stop)
	s.reading.Wait()
	return s.closeRings()
}

func (s *Suspects) closeRings() (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ring := range s.rings {
		err = errors.Join(err, unix.Munmap(ring))
	}
	s.rings = nil
	return err
}

// A perfRing is the mapped buffer of one CPU's event, which it keeps alive (perf_event_open(2)).
type perfRing []byte

func openRing(target, cpu, flags int) (perfRing, error) {
	attr := unix.PerfEventAttr{
		Type: unix.PERF_TYPE_SOFTWARE, Config: unix.PERF_COUNT_SW_DUMMY, Size: uint32(unsafe.Sizeof(unix.PerfEventAttr{})),
		Bits: unix.PerfBitMmap | unix.PerfBitMmapData | unix.PerfBitMmap2,
	}
	fd, err := unix.PerfEventOpen(&attr, target, cpu, -1, flags|unix.PERF_FLAG_FD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	return unix.Mmap(fd, 0, image.PageSize+ringBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
}

// drain passes on the private, writable mappings that were reported, and returns false if any may have been dropped.
func (r perfRing) drain(found func(Range)) (complete bool) {
	control, data := (*unix.PerfEventMmapPage)(unsafe.Pointer(&r[0])), r[image.PageSize:]
	word := func(at uint64) uint64 { return binary.NativeEndian.Uint64(data[at%ringBytes:]) } // records are aligned to words
	head, start := atomic.LoadUint64(&control.Data_head), control.Data_tail
	complete = true
	for at := start; at < head; {
		kind, size := uint32(word(at)), word(at)>>48
		const addr, length, protAndFlags = 16, 24, 64 // offsets in a PERF_RECORD_MMAP2
		if kind == unix.PERF_RECORD_LOST || size == 0 {
			complete = false
			break
		}
		if kind == unix.PERF_RECORD_MMAP2 && word(at+protAndFlags)&unix.PROT_WRITE != 0 && word(at+protAndFlags)>>32&unix.MAP_SHARED == 0 {
			found(Range{Start: word(at + addr), End: word(at+addr) + word(at+length)})
		}
		at += size
	}
	atomic.StoreUint64(&control.Data_tail, head)
	// The kernel reports a loss only with the next record, which may never come.
	return complete && atomic.LoadUint64(&control.Data_head)-start < ringBytes-maxRecordBytes
}
