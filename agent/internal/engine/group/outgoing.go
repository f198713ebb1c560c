package group

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// An Outgoing is the [engine.Outgoing] of a group. Set its fields once the members are started or recovered.
type Outgoing struct {
	Members   []engine.Outgoing
	Names     []string
	Dependent []bool // the member must be removed before those that are not

	barrier     *barrier
	awaitFreeze func(context.Context, time.Duration) error

	mu       sync.Mutex
	estimate time.Duration
	progress []migrate.Progress
	promised []migrate.Measured
	// frozen counts the members in this attempt at the freeze, and unfrozen those in all attempts.
	frozen, unfrozen int

	reporting sync.Mutex // serializes the calls of the session's Progress
}

var _ engine.MemoryServer = (*Outgoing)(nil)

// NewOutgoing takes the AwaitFreeze of the whole migration, which may be nil.
func NewOutgoing(members int, awaitFreeze func(context.Context, time.Duration) error) *Outgoing {
	return &Outgoing{
		barrier: newBarrier(members), awaitFreeze: awaitFreeze,
		progress: make([]migrate.Progress, members), promised: make([]migrate.Measured, members),
	}
}

// AwaitFreeze is the hook of one member. It returns when all have converged, and the group may be frozen.
func (o *Outgoing) AwaitFreeze(ctx context.Context, member int, estimate time.Duration) error {
	o.mu.Lock()
	o.estimate = max(o.estimate, estimate)
	o.mu.Unlock()
	return o.barrier.wait(ctx, "await freeze", member, func() error {
		if o.awaitFreeze == nil {
			return nil
		}
		return o.awaitFreeze(ctx, o.estimate)
	})
}

var errRetry = errors.New("another attempt at the freeze")

// Meet is source.Managed.Meet for one member.
func (o *Outgoing) Meet(ctx context.Context, member int, m source.Meeting) (retry bool, err error) {
	if m.Stage == source.StageRetry {
		for _, stage := range []source.Stage{source.StageConverged, source.StageReady, source.StageClients, source.StageStopped, source.StageDumped} {
			o.barrier.cancel(errRetry, source.Meeting{Try: m.Try, Stage: stage})
		}
		return true, nil
	}
	if err = o.barrier.wait(ctx, m, member, nil); errors.Is(err, errRetry) {
		return true, nil
	}
	return false, err
}

// Run implements [engine.Outgoing], as do the next three methods.
func (o *Outgoing) Run(ctx context.Context, conn net.Conn, events engine.SourceEvents) error {
	streams, err := split(ctx, conn, len(o.Members), true)
	if err != nil {
		return err
	}
	return together(ctx, len(o.Members), func(ctx context.Context, i int) error {
		defer context.AfterFunc(ctx, func() { o.barrier.fail(context.Cause(ctx)) })()
		if err := o.Members[i].Run(ctx, streams[i], memberEvents{o, i, events}); err != nil {
			return fmt.Errorf("container %s: %w", o.Names[i], err)
		}
		return nil
	})
}

func (o *Outgoing) Measured() migrate.Measured {
	var each []migrate.Measured
	for _, m := range o.Members {
		each = append(each, m.Measured())
	}
	return sumMeasured(each)
}

func (o *Outgoing) Resume(ctx context.Context) (sum engine.Resumed, err error) {
	each, lost := make([]engine.Resumed, len(o.Members)), make([]string, len(o.Members))
	err = all(len(o.Members), func(i int) (err error) {
		each[i], err = o.Members[i].Resume(ctx)
		return err
	})
	var phases []map[string]float64
	for i, r := range each {
		phases = append(phases, r.PhasesMS)
		if lost[i] = r.Lost; r.Downtime > sum.Downtime {
			sum.Downtime, sum.PhasesMS = r.Downtime, r.PhasesMS
		}
		sum.KilledAtSource = sum.KilledAtSource || r.KilledAtSource
	}
	sum.PhasesMS = sumPhases(sum.PhasesMS, phases)
	sum.Ended, sum.Lost = !slices.ContainsFunc(each, func(r engine.Resumed) bool { return !r.Ended }), joinTexts(lost)
	return sum, err
}

func (o *Outgoing) Dispose(ctx context.Context) (string, error) {
	lost := make([]string, len(o.Members))
	err := inWaves(o.Dependent, func(i int) (err error) {
		lost[i], err = o.Members[i].Dispose(ctx)
		return err
	})
	return joinTexts(lost), err
}

// HandOver implements [engine.MemoryServer].
func (o *Outgoing) HandOver(ctx context.Context) (bool, error) {
	withheld := make([]bool, len(o.Members))
	err := all(len(o.Members), func(i int) (err error) {
		withheld[i], err = o.Members[i].(engine.MemoryServer).HandOver(ctx)
		return err
	})
	return slices.Contains(withheld, true), err
}

// ServeMemory implements [engine.MemoryServer].
func (o *Outgoing) ServeMemory(ctx context.Context, conn net.Conn) (migrate.PostCopy, error) {
	defer conn.Close()
	streams, err := split(ctx, conn, len(o.Members), true)
	if err != nil {
		return migrate.PostCopy{}, err
	}
	each := make([]migrate.PostCopy, len(o.Members))
	err = together(ctx, len(o.Members), func(ctx context.Context, i int) (err error) {
		each[i], err = o.Members[i].(engine.MemoryServer).ServeMemory(ctx, streams[i])
		return err
	})
	return sumPostCopy(each), err
}

// memberEvents turns the events of the members into those of one migration.
type memberEvents struct {
	*Outgoing
	member int
	whole  engine.SourceEvents
}

func (e memberEvents) Progress(p migrate.Progress) {
	e.reporting.Lock()
	defer e.reporting.Unlock()
	e.progress[e.member] = p
	e.whole.Progress(sumProgress(e.progress))
}

func (e memberEvents) Frozen() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.frozen++; e.frozen == 1 {
		e.whole.Frozen()
	}
}

// Unfrozen is called by every member after an attempt, also by one that was not frozen yet.
func (e memberEvents) Unfrozen() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.unfrozen++; e.unfrozen%len(e.Members) == 0 && e.frozen > 0 {
		e.frozen = 0
		e.whole.Unfrozen()
	}
}

func (e memberEvents) Promise(m migrate.Measured) error {
	e.promised[e.member] = m
	return e.barrier.wait(context.Background(), "promise", e.member, func() error { return e.whole.Promise(sumMeasured(e.promised)) })
}
