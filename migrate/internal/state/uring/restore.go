package uring

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/parasite"
)

// Rings restores the rings of the whole tree, in the turn of its first process.
// The skeletons must have their descriptors and credentials, but not yet their resource limits.
var Rings = kind.Process{
	Name:           "io_uring instances",
	RestoresInTurn: true,
	Needed:         restoresRings,
	Restore: func(r *kind.ProcessRestore) error {
		if !restoresRings(r.Image, r.Process) {
			return nil
		}
		return restoreRings(r.TreeRestore)
	},
}

func restoresRings(m *image.Image, p *image.Process) bool {
	return p == &m.Processes[0] && slices.ContainsFunc(m.Files, func(f image.File) bool { return f.Ring != nil })
}

// openRing returns a placeholder that epoll accepts. Its registrations vanish with it.
func openRing(*kind.TreeRestore, *image.File) (int, error) { return unix.Eventfd(0, unix.EFD_CLOEXEC) }

// A restoring is a ring of the image and its replacement.
type restoring struct {
	*kind.ProcessRestore // the first process that has it open
	index                image.Index
	ring                 *image.Ring
	fd                   uintptr // in that process
	queue                *queue
}

func (r *restoring) thread(index int) *parasite.Thread {
	return r.Shell.Thread(r.Process.Threads[index].TID)
}

func restoreRings(tree *kind.TreeRestore) error {
	var all []*restoring
	for i := range tree.Image.Files {
		if ring := tree.Image.Files[i].Ring; ring != nil {
			holder, fd := tree.Image.RingHolder(i)
			all = append(all, &restoring{ProcessRestore: tree.Processes[holder], index: i, ring: ring, fd: uintptr(fd)})
		}
	}
	// One ring may poll another, so all are created first.
	for _, step := range []func(*restoring) error{(*restoring).create, (*restoring).fill, (*restoring).register, (*restoring).rearm} {
		for _, r := range all {
			if err := step(r); err != nil {
				return fmt.Errorf("descriptor %d of process %d: %w", r.fd, r.Process.PID, err)
			}
		}
	}
	for _, p := range tree.Processes {
		if err := errors.Join(mapRings(p), closeSpares(p)); err != nil {
			return fmt.Errorf("mapping the rings of process %d: %w", p.Process.PID, err)
		}
	}
	if err := anon.Rewatch(tree, func(f *image.File) bool { return f.Ring != nil }); err != nil {
		return fmt.Errorf("adding rings to epoll sets: %w", err)
	}
	return nil
}

// createIn has a thread create a ring, and returns it with its descriptor in that process.
func createIn(ctx context.Context, p *parasite.Process, t *parasite.Thread, shape image.RingShape, params paramsABI) (*queue, uintptr, error) {
	b := t.Batch(ctx)
	at := parasite.Struct(b, &params)
	call := b.Call(unix.SYS_IO_URING_SETUP, uintptr(shape.SQEntries), at)
	if err := b.Run(ctx); err != nil {
		return nil, 0, err
	}
	theirs, err := b.Result(call)
	if err != nil {
		return nil, 0, fmt.Errorf("io_uring_setup: %w", err)
	}
	parasite.Into(b, at, &params)
	own, err := kind.Duplicate(p.PID(), int(theirs))
	if err != nil {
		return nil, 0, err
	}
	q, err := adoptQueue(own, shape, params)
	return q, theirs, err
}

// create puts a ring in the place of the placeholder, in the agent and in all skeletons.
func (r *restoring) create() (err error) {
	ring, state := r.ring, restoreOf(r)
	if r.queue = state.queues[r.index]; r.queue == nil {
		params := paramsFor(ring.RingShape)
		params.pollCPU, params.pollIdle = ring.PollCPU, ring.PollIdle
		if r.queue, state.spares[r.Process.PID][r.index], err = createIn(r.Ctx, r.Shell, r.thread(ring.Issuer), ring.RingShape, params); err != nil {
			return err
		}
		state.queues[r.index] = r.queue
	}
	if q := r.queue; q.offsets != ring.Offsets || len(q.queues) != len(ring.Queues) || len(q.entries) != len(ring.Entries) {
		return errors.New("the ring's memory layout differs on this kernel")
	}
	for _, p := range r.Processes {
		s := p.Script()
		for _, d := range p.Process.Descriptors {
			if d.File == r.index {
				s.Call(unix.SYS_DUP3, state.spares[p.Process.PID][r.index], uintptr(d.FD), kind.CloseOnExec(d.CloExec))
			}
		}
		if err := s.Run(); err != nil {
			return err
		}
	}
	return errors.Join(unix.Dup3(r.queue.fd, r.Files[r.index], unix.O_CLOEXEC), kind.SetStatusFlags(r.queue.fd, r.Image.Files[r.index].Flags))
}

// driver returns a driver that submits from a thread of the skeleton, unless an SQPOLL thread does.
func (r *restoring) driver(thread int) driver {
	if r.ring.Flags&setupSQPoll != 0 {
		return driver{queue: r.queue}
	}
	return driver{queue: r.queue, issuer: r.thread(thread), theirs: r.fd}
}

// fill restores the counters and the completion queue.
func (r *restoring) fill() error {
	q, ring, d := r.queue, r.ring, driver{queue: r.queue}
	if isBound(ring.RingShape) {
		d = r.driver(ring.Issuer)
	}
	run := func() error {
		if err := d.advance(r.Ctx, ring.Counters); err != nil {
			return err
		}
		q.word(q.offsets.CQHead).Store(ring.Counters.Completed - q.CQEntries) // full, so that messages overflow
		return d.post(r.Ctx, uint32(len(ring.Overflow)), ring.Overflow)
	}
	var err error
	if d.issuer != nil { // only this thread may trace it
		err = run()
	} else {
		err = osthread.Do(run)
	}
	if err != nil {
		return err
	}
	end := len(q.queues)
	if q.offsets.Array != 0 {
		end = int(q.offsets.Array)
	}
	copy(q.queues[q.offsets.CQEs:end], ring.Queues[q.offsets.CQEs:])
	r.copyWords(q.offsets.CQHead, q.params.cq.flags, q.params.cq.overflow, q.params.sq.dropped)
	return nil
}

func (r *restoring) copyWords(offsets ...uint32) {
	for _, at := range offsets {
		copy(r.queue.queues[at:at+4], r.ring.Queues[at:])
	}
}

// rearm submits the polls from their threads, and then restores the submission queue.
func (r *restoring) rearm() error {
	q := r.queue
	for polls := slices.SortedStableFunc(slices.Values(r.ring.Polls), func(a, b image.RingPoll) int { return a.Thread - b.Thread }); len(polls) > 0; {
		n, first := 0, q.counters().Submitted
		for ; n < min(len(polls), int(q.SQEntries)) && polls[n].Thread == polls[0].Thread; n++ {
			q.put(first+uint32(n), pollEntry(polls[n]))
		}
		if err := r.driver(polls[0].Thread).submit(r.Ctx, uint32(n), 0); err != nil {
			return fmt.Errorf("re-arming polls: %w", err)
		}
		polls = polls[n:]
	}
	copy(q.entries, r.ring.Entries)
	if at := q.offsets.Array; at != 0 {
		copy(q.queues[at:], r.ring.Queues[at:])
	}
	if q.Flags&(setupSQPoll|setupDisabled) != setupSQPoll { // whose queue is empty, and must not run before the commit
		r.copyWords(q.offsets.SQTail)
	}
	return nil
}

func pollEntry(p image.RingPoll) entryABI {
	e := entryABI{opcode: opPollAdd, fd: int32(p.FD), opFlags: p.Events, data: p.Data}
	if p.Multishot {
		e.length = pollAddMulti
	}
	if p.Silent {
		e.flags = sqeSkipSuccess
	}
	return e
}
