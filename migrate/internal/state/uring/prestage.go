package uring

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/osthread"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/parasite"
)

// worthPrestaging is the number of requests from which replaying them would show in the downtime.
const worthPrestaging = 10_000

// StagedRings advances the counters of new rings during pre-copy.
var StagedRings = kind.Prestage{Prepare: createEarly, Source: &kind.PrestageSource{
	Wanted: func(d *kind.TreeDump, pids []int) bool { return len(earlyRings(d, pids)) > 0 },
	Dump: func(d *kind.TreeDump, pids []int, into *image.Early) error {
		into.Rings = earlyRings(d, pids)
		return nil
	},
}}

// earlyRings returns lower bounds of the final counters. A ring that cannot be read now is left to the freeze.
func earlyRings(d *kind.TreeDump, pids []int) (all []image.EarlyRing) {
	if d.Checkpoint { // its recorder builds nothing
		return nil
	}
	_ = eachRing(d, pids, func(_ uint64, at kind.Place, fd int) error { // only closing can fail
		s, err := d.Readers.Rings.Read(fd)
		status, gone := procfs.Process{PID: at.PID}.Status()
		if err == nil && gone == nil && !isBound(s.RingShape) && len(all) < image.MaxEarlyRings {
			counters := image.RingCounters{Submitted: s.Submitted - uint32(s.InFlight), Completed: s.Completed}
			if uint64(s.Submitted)+uint64(s.Completed) >= 2*worthPrestaging {
				all = append(all, image.EarlyRing{RingShape: s.RingShape, Counters: counters, UID: status.UIDs[0], Exempt: isExempt(status.CapEff)})
			}
		}
		return nil
	})
	return all
}

func isExempt(capabilities uint64) bool { return capabilities&(1<<unix.CAP_IPC_LOCK) != 0 }

type earlyRing struct {
	image.EarlyRing
	queue *queue
}

// earlyState holds the pre-staged rings that no restore has taken.
type earlyState struct{ rings []earlyRing }

var earlyOf = kind.PerPrestage(kind.Zero[earlyState])

// Close implements [io.Closer].
func (s *earlyState) Close() error {
	var errs []error
	for _, r := range s.rings {
		errs = append(errs, r.queue.Close())
	}
	s.rings = nil
	return errors.Join(errs...)
}

func createEarly(ctx context.Context, inventory *kind.TreeRestore) error {
	p := inventory.Prestaged
	for _, r := range p.Received.Rings {
		if isBound(r.RingShape) {
			return errors.New("a ring that is bound to a thread cannot be pre-staged")
		}
		q, err := newQueueAs(ctx, r)
		if err == nil {
			earlyOf(p).rings = append(earlyOf(p).rings, earlyRing{r, q})
			err = osthread.Do(func() error { return driver{queue: q}.advance(ctx, r.Counters) })
		}
		if err != nil {
			return fmt.Errorf("pre-staging an io_uring instance: %w", err)
		}
	}
	return nil
}

// newQueueAs creates a ring in a short-lived process. The kernel charges registered buffers to the
// ring's creator, so a ring of the agent's would exempt the program from RLIMIT_MEMLOCK.
func newQueueAs(ctx context.Context, r image.EarlyRing) (*queue, error) {
	tracer := parasite.NewTracer()
	defer tracer.Close() // which kills the process
	p, err := tracer.Launch(ctx)
	if err != nil {
		return nil, err
	}
	if !r.Exempt {
		b := p.First().Batch(ctx)
		b.Call(unix.SYS_SETRESUID, uintptr(r.UID), 0, 0)
		kind.Capset(b, ^uint64(1<<unix.CAP_IPC_LOCK), kind.OwnCapabilities(), 0)
		if err := b.RunAll(ctx); err != nil {
			return nil, err
		}
	}
	q, _, err := createIn(ctx, p, p.First(), r.RingShape, paramsFor(r.RingShape))
	return q, err
}

// take removes and returns the pre-staged ring that is closest to a ring of the image, or nil.
func (s *earlyState) take(ring *image.Ring, owner *image.Credentials) *queue {
	best, steps := -1, between(image.RingCounters{}, ring.Counters).steps()
	for i, r := range s.rings {
		todo := between(r.Counters, ring.Counters)
		if r.RingShape == ring.RingShape && r.UID == owner.UIDs[0] && r.Exempt == isExempt(owner.Effective) && todo.steps() < steps {
			best, steps = i, todo.steps()
		}
	}
	if best < 0 {
		return nil
	}
	q := s.rings[best].queue
	s.rings = slices.Delete(s.rings, best, best+1)
	return q
}
