package uring

import (
	"context"
	"errors"
	"fmt"
	"math/bits"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/parasite"
)

// A distance says how to get from one pair of counters to another.
type distance struct {
	both        uint32 // no-op requests
	submissions uint32 // entries without a completion
	completions uint32 // messages from another ring
}

func between(from, to image.RingCounters) distance {
	submitted, completed := to.Submitted-from.Submitted, to.Completed-from.Completed
	if int32(completed-submitted) >= 0 {
		return distance{both: submitted, completions: completed - submitted}
	}
	return distance{both: completed, submissions: submitted - completed}
}

func (d distance) steps() uint64 {
	return uint64(d.both) + uint64(d.submissions) + uint64(d.completions)
}

// duration estimates how long covering the distance takes.
func (d distance) duration(s image.RingShape) time.Duration {
	const perRequest, perCall, perWakeup = 100 * time.Nanosecond, time.Microsecond, 20 * time.Microsecond
	calls, messages := time.Duration(d.both/s.SQEntries+d.submissions/s.SQEntries), time.Duration(d.completions/min(s.CQEntries, messengerEntries))
	if s.Flags&setupSQPoll != 0 {
		calls *= perWakeup / perCall
	}
	return time.Duration(d.steps())*perRequest + calls*perCall + messages*perWakeup
}

// A driver runs requests on a new ring. Submitting leaves io_uring state in the calling
// thread, so its methods must run on a thread of package osthread.
type driver struct {
	*queue
	// issuer is the skeleton's thread that submits, through its descriptor; nil: the agent does.
	issuer *parasite.Thread
	theirs uintptr
}

// submit has the kernel consume the next entries, and waits until it has posted a number of completions.
func (d driver) submit(ctx context.Context, entries, completions uint32) error {
	want := d.counters()
	want.Submitted, want.Completed = want.Submitted+entries, want.Completed+completions
	d.word(d.offsets.SQTail).Store(want.Submitted)
	return d.await(ctx, want, completions)
}

// await enters the ring until its counters have reached some values. unread is how many completions it then holds.
func (d driver) await(ctx context.Context, want image.RingCounters, unread uint32) error {
	for {
		left := want.Submitted - d.counters().Submitted
		var err error
		if d.issuer != nil {
			_, err = d.issuer.Syscall(ctx, unix.SYS_IO_URING_ENTER, d.theirs, uintptr(left), 0, enterGetEvents, 0, 0)
		} else {
			err = enter(d.fd, left, unread, enterGetEvents|enterSQWakeup)
		}
		if err = errors.Join(err, context.Cause(ctx)); err != nil {
			return err
		}
		if now := d.counters(); now.Submitted == want.Submitted && int32(now.Completed-want.Completed) >= 0 {
			return nil
		}
	}
}

// consume marks all completions as read.
func (q *queue) consume() { q.word(q.offsets.CQHead).Store(q.counters().Completed) }

// advance moves the kernel's counters forward to the given values.
func (d driver) advance(ctx context.Context, to image.RingCounters) error {
	todo := between(d.counters(), to)
	err := d.runNoOps(ctx, todo.both)
	if err == nil {
		err = d.skipEntries(ctx, todo.submissions)
	}
	if err == nil {
		err = d.post(ctx, todo.completions, nil)
	}
	if err == nil && d.counters() != to {
		err = fmt.Errorf("they are %v instead of %v", d.counters(), to)
	}
	if err != nil {
		return fmt.Errorf("advancing the ring's counters: %w", err)
	}
	return nil
}

func (d driver) runNoOps(ctx context.Context, count uint32) error {
	for i := range min(count, d.SQEntries) {
		d.put(d.counters().Submitted+i, entryABI{})
	}
	if rounds := count / d.SQEntries; d.issuer != nil && rounds > 1 {
		if err := d.runRounds(ctx, rounds); err != nil {
			return err
		}
		count %= d.SQEntries
	}
	for count > 0 {
		n := min(count, d.SQEntries)
		if err := d.submit(ctx, n, n); err != nil {
			return err
		}
		d.consume()
		count -= n
	}
	return nil
}

// runRounds has the issuer submit the whole queue many times in few batches. Between two
// submissions it consumes the completions with FUTEX_WAKE_OP, which adds to a word of memory.
func (d driver) runRounds(ctx context.Context, rounds uint32) error {
	const (
		wakeOp     = 5 | 128       // FUTEX_WAKE_OP | FUTEX_PRIVATE_FLAG
		addShifted = (1 | 8) << 28 // FUTEX_OP_ADD | FUTEX_OP_OPARG_SHIFT
		perBatch   = 1 << 20       // requests
	)
	size := uintptr(len(d.queues))
	at, err := d.issuer.Syscall(ctx, unix.SYS_MMAP, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED, d.theirs, offsetSQRing)
	if err != nil {
		return err
	}
	head, add := at+uintptr(d.offsets.CQHead), addShifted|uintptr(bits.TrailingZeros32(d.SQEntries))<<12
	d.word(d.offsets.SQTail).Add(rounds * d.SQEntries)
	for rounds > 0 {
		b := d.issuer.Batch(ctx)
		for n := uint32(0); rounds > 0 && n < perBatch && b.Room() > image.PageSize; n, rounds = n+d.SQEntries, rounds-1 {
			b.Call(unix.SYS_IO_URING_ENTER, d.theirs, uintptr(d.SQEntries), uintptr(d.SQEntries), enterGetEvents, 0, 0)
			b.Call(unix.SYS_FUTEX, head, wakeOp, 0, 0, head, add)
		}
		if err := b.RunAll(ctx); err != nil {
			return err
		}
	}
	_, err = d.issuer.Syscall(ctx, unix.SYS_MUNMAP, at, size)
	return err
}

// skipEntries submits entries that post no completion. IOSQE_CQE_SKIP_SUCCESS disables IOSQE_IO_DRAIN
// for good, so a few are submitted as invalid indexes instead. A ring that needs many has used that flag.
func (d driver) skipEntries(ctx context.Context, count uint32) error {
	const few = 4096
	invalid := d.offsets.Array != 0 && count <= few
	for count > 0 {
		n, first := min(count, d.SQEntries), d.counters().Submitted
		for i := range n {
			if d.put(first+i, entryABI{flags: sqeSkipSuccess}); invalid {
				d.word(d.offsets.Array + 4*((first+i)&(d.SQEntries-1))).Store(d.SQEntries)
			}
		}
		if err := d.submit(ctx, n, 0); err != nil {
			return err
		}
		count -= n
	}
	return nil
}

const messengerEntries = 1024

// post sends count completions from another ring. With contents, they are left unread; otherwise they are consumed.
func (d driver) post(ctx context.Context, count uint32, contents []image.RingCompletion) (err error) {
	if count == 0 {
		return nil
	}
	q, err := newQueue(image.RingShape{SQEntries: messengerEntries, CQEntries: messengerEntries})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, q.Close()) }()
	messenger := driver{queue: q}
	for done := uint32(0); done < count; {
		n, sent := min(count-done, d.CQEntries, messengerEntries), q.counters()
		for i := range n {
			e := entryABI{opcode: opMsgRing, fd: int32(d.fd)}
			if contents != nil {
				c := contents[done+i]
				if e.offset, e.length, e.fileIndex = c.Data, uint32(c.Result), c.Flags; c.Flags != 0 {
					e.opFlags = msgRingFlagsPass
				}
			}
			q.put(sent.Submitted+i, e)
		}
		want := d.counters()
		if contents == nil {
			want.Completed += n
		}
		// With IORING_SETUP_DEFER_TASKRUN, a message completes only after the issuer has entered its ring.
		if err := errors.Join(messenger.submit(ctx, n, 0), d.await(ctx, d.counters(), 0)); err != nil {
			return err
		}
		if err := messenger.await(ctx, image.RingCounters{Submitted: sent.Submitted + n, Completed: sent.Completed + n}, n); err != nil {
			return err
		}
		for i := range n {
			if result := q.result(sent.Completed + i); result < 0 {
				return fmt.Errorf("IORING_OP_MSG_RING: %w", unix.Errno(-result))
			}
		}
		q.consume()
		if err := d.await(ctx, want, 0); err != nil {
			return err
		}
		if done += n; contents == nil {
			d.consume()
		}
	}
	return nil
}
