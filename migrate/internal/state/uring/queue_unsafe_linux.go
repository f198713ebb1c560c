package uring

import (
	"errors"
	"fmt"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// A queue is a ring that is mapped into the agent. It owns its descriptor.
type queue struct {
	image.RingShape
	fd              int
	offsets         image.RingOffsets
	params          paramsABI // of a ring that was created on this host
	queues, entries []byte
}

// mapQueue takes over a descriptor and maps its ring.
func mapQueue(fd int, s image.RingShape, o image.RingOffsets, prot int) (*queue, error) {
	q := &queue{RingShape: s, fd: fd, offsets: o}
	queues, entries := regionBytes(s, o)
	var err error
	if q.queues, err = unix.Mmap(fd, offsetSQRing, queues, prot, unix.MAP_SHARED); err == nil {
		q.entries, err = unix.Mmap(fd, offsetSQEs, entries, prot, unix.MAP_SHARED)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("mapping the ring: %w", err), q.Close())
	}
	return q, nil
}

// adoptQueue takes over the descriptor of a new ring.
func adoptQueue(fd int, s image.RingShape, p paramsABI) (*queue, error) {
	q, err := mapQueue(fd, s, p.offsets(), unix.PROT_READ|unix.PROT_WRITE)
	if err == nil {
		q.params = p
	}
	return q, err
}

// newQueue creates a ring in the agent.
func newQueue(s image.RingShape) (*queue, error) {
	p := paramsFor(s)
	fd, _, errno := unix.Syscall(unix.SYS_IO_URING_SETUP, uintptr(s.SQEntries), uintptr(unsafe.Pointer(&p)), 0)
	if errno != 0 {
		return nil, fmt.Errorf("io_uring_setup: %w", errno)
	}
	return adoptQueue(int(fd), s, p)
}

// Close unmaps the ring and closes the descriptor.
func (q *queue) Close() error { return errors.Join(q.unmap(), unix.Close(q.fd)) }

func (q *queue) unmap() error {
	var errs []error
	for _, region := range [][]byte{q.queues, q.entries} {
		if region != nil {
			errs = append(errs, unix.Munmap(region))
		}
	}
	return errors.Join(errs...)
}

// word returns a field that the kernel also accesses.
func (q *queue) word(offset uint32) *atomic.Uint32 {
	return (*atomic.Uint32)(unsafe.Pointer(&q.queues[offset]))
}

// counters returns the kernel's positions as it has published them.
func (q *queue) counters() image.RingCounters {
	return image.RingCounters{Submitted: q.word(q.offsets.SQHead).Load(), Completed: q.word(q.offsets.CQTail).Load()}
}

// put writes the entry that the kernel reads at a position of the submission queue.
func (q *queue) put(position uint32, e entryABI) {
	slot := position & (q.SQEntries - 1)
	*(*entryABI)(unsafe.Pointer(&q.entries[int(slot)*(len(q.entries)/int(q.SQEntries))])) = e
	if q.offsets.Array != 0 {
		q.word(q.offsets.Array + 4*slot).Store(slot)
	}
}

// result returns the result of the completion at a position.
func (q *queue) result(position uint32) int32 {
	return int32(q.word(q.offsets.CQEs + position&(q.CQEntries-1)*completionBytes + 8).Load())
}

// enter is io_uring_enter(2). It may return before the completions have arrived.
func enter(fd int, submit, complete uint32, flags uintptr) error {
	_, _, errno := unix.Syscall6(unix.SYS_IO_URING_ENTER, uintptr(fd), uintptr(submit), uintptr(complete), flags, 0, 0)
	if errno != 0 && errno != unix.EINTR {
		return fmt.Errorf("io_uring_enter: %w", errno)
	}
	return nil
}
