package source

import (
	"context"
	"errors"
	"fmt"
	"runtime/trace"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
	"github.com/pagurus-project/pagurus/migrate/internal/state/anon"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/state/uring"
	"github.com/pagurus-project/pagurus/migrate/wire"
)

// The destination has silenceTimeout for the last round and the restore, plus silenceFactor times the expected transfer
// and the duration of the dump, which grows with the tree and on a slow host.
const (
	silenceTimeout = 10 * time.Second
	silenceFactor  = 8
	// slowestBytes is the speed, in bytes a second, that reading all memory once
	// more for Verify has in any case.
	slowestBytes = 64 << 20
)

// downtime is the state of a freeze that Resume needs.
type downtime struct {
	began time.Time // when the first thread was stopped; zero if none was
	still bool      // all threads are stopped
}

// A freeze is one attempt at the switch-over. Its state ends with it.
type freeze struct {
	*Migration
	heard  *replies
	events Events
	try    int    // counted from 1
	round  uint32 // the number of the final round, and then of each repair

	stopped, dumped, surveyed, sent time.Time     // when each step ended
	sending                         time.Duration // of the pages

	sums    *wire.Verify // checksums of the frozen memory; nil until computed
	repairs int          // how often pages were retransmitted
}

// run returns when the destination is prepared.
func (f *freeze) run(ctx context.Context) (err error) {
	defer freezer.KeepQuiet(quietAtMost)()
	f.dump.Last = f.try >= tries
	if err := f.prepare(ctx); err != nil {
		return err
	}
	f.noteEstimate()
	f.downtime.began = time.Now()
	defer trace.StartRegion(ctx, "freeze").End()
	ctx, cancel := f.withinLimit(ctx, f.downtime.began)
	defer cancel()
	defer func() {
		if errors.Is(context.Cause(ctx), ErrDowntime) {
			err = f.overLimit("the switch-over", time.Since(f.downtime.began))
		}
	}()
	if err := f.stop(ctx); err != nil {
		return err
	}
	if err := f.dumpState(ctx); err != nil {
		return err
	}
	return f.transfer(ctx)
}

// prepare does all that is possible while the tree runs.
func (f *freeze) prepare(ctx context.Context) error {
	if err := f.workload.checkOutsiders(ctx, outsiderTimeout); err != nil {
		return err
	}
	anon.NoteWatches(f.dump, f.pids())
	if err := f.meet(ctx, Meeting{f.try, StageConverged}); err != nil {
		return err
	}
	if err := f.network.SettleConnections(ctx); err != nil {
		return err
	}
	if err := f.planFreeze(); err != nil {
		return err
	}
	f.tree.throttle.lift()
	if err := f.prepareDump(ctx); err != nil {
		return errors.Join(f.checkTree(), err)
	}
	return f.meet(ctx, Meeting{f.try, StageReady})
}

// stop stops all threads and begins to hold packets.
func (f *freeze) stop(ctx context.Context) error {
	f.mayAsk(ctx, f.heard)
	err := f.stopInTurn(ctx, func() error {
		if err := f.tree.stopForDump(ctx); err != nil {
			return errors.Join(f.checkTree(), err)
		}
		f.downtime.still = true
		f.events.Frozen()
		return nil
	})
	if err != nil {
		return err
	}
	if young, err := f.carryYoung(); err != nil {
		return err
	} else if young && !f.dump.Last {
		return fmt.Errorf("%w: a new process has a large amount of memory that is not pre-copied yet", kind.ErrTryAgain)
	}
	if err := f.meet(ctx, Meeting{f.try, StageStopped}); err != nil {
		return err
	}
	if err := f.network.BeginHold(ctx); err != nil {
		return err
	}
	return f.checkTree()
}

// dumpState takes the image. At first only ptrace holds an unproven process, so that it can run injected calls.
func (f *freeze) dumpState(ctx context.Context) error {
	f.stopped = time.Now()
	scanned := f.scanAhead(ctx)
	defer scanned()
	flushed := f.flushAhead(ctx)
	if err := f.takeImage(ctx); err != nil {
		return err
	}
	if err := f.findDatabases(ctx, scanned); err != nil {
		return err
	}
	if f.server != nil { // post-copy reads the registers and memory of stopped threads
		if err := f.tree.seizeAll(ctx); err != nil {
			return err
		}
	}
	if err := f.tree.mustNotReturn(); err != nil {
		return err
	}
	if err := f.network.MustBeSettled(f.image); err != nil {
		return err
	}
	if err := f.network.BeginStaying(); err != nil {
		return err
	}
	if err := f.tree.releaseLocks(ctx); err != nil {
		return err
	}

	// Freeze the cgroup, so that the tree stays frozen if the agent dies. Only
	// then may its sockets be put into repair mode.
	brief, cancelBrief := context.WithTimeout(ctx, standTimeout)
	defer cancelBrief()
	if err := f.tree.group.Freeze(brief); err != nil {
		return err
	}
	if err := flushed(brief); err != nil {
		return err
	}
	if err := f.dumpConnections(brief); err != nil {
		return err
	}
	if err := f.meet(ctx, Meeting{f.try, StageDumped}); err != nil {
		return err
	}
	f.dumped = time.Now()
	return nil
}

// transfer sends the last dirty pages and the image, and retransmits pages that dirty tracking missed.
func (f *freeze) transfer(ctx context.Context) error {
	s, err := f.surveyFrozen(ctx)
	if err != nil {
		return err
	}
	f.surveyed = time.Now()
	f.spent(migrate.PhaseStop, f.stopped.Sub(f.downtime.began)+f.surveyed.Sub(f.dumped))
	f.spent(migrate.PhaseDump, f.dumped.Sub(f.stopped))

	patient, cancelPatient := f.patient(ctx, s)
	defer cancelPatient()
	if err := f.sendFinal(patient, s); err != nil {
		return err
	}
	if err := errors.Join(f.planStaleCopies(), f.planPostCopy()); err != nil {
		return err
	}
	if !f.verifies() { // a ptrace stop can write to the rseq area
		if err := f.tree.stopLeaders(ctx); err != nil {
			return err
		}
	}
	reply, err := f.heard.await(patient, wire.Prepared, 0, wire.Differs)
	for err == nil && reply.Kind == wire.Differs {
		patient, cancel := f.patient(ctx, s)
		if err = f.sendAgain(patient, reply.Runs); err == nil {
			reply, err = f.heard.await(patient, wire.Prepared, 0, wire.Differs)
		}
		cancel()
	}
	if err == nil {
		err = errors.Join(f.tree.stopLeaders(ctx), f.workload.planForward(ctx, reply.Addresses))
	}
	if err != nil {
		return err
	}
	f.recordDowntime(reply)
	freezer.KeepQuiet(quietAfter)
	return nil
}

// prepareDump does the slow parts of the dump that do not need a stopped tree.
func (f *freeze) prepareDump(ctx context.Context) error {
	if err := f.flush(ctx, 10*time.Second); err != nil {
		return err
	}
	if err := task.NoteIDs(ctx, f.dump, f.pids()); err != nil {
		return err
	}
	if f.tree.hasBaseline() {
		task.ReserveRegisters(f.dump)
		for _, p := range f.processes {
			p.PrepareStop()
		}
	}
	if err := mm.RefreshSpaces(f.dump, f.pids()); err != nil {
		return err
	}
	if err := f.tree.awaitEnded(ctx); err != nil {
		return err
	}
	defer f.tree.prepareThaw()
	return task.NoteWaits(f.dump, f.pids())
}

// recordDowntime records the source's share of the downtime.
func (f *freeze) recordDowntime(reply wire.Reply) {
	// What was in the buffers of the network still had to cross when we had sent it
	// all: when the state had arrived is reckoned back from what the destination says
	// it took since, so that no two clocks are compared.
	arrived := time.Now().Add(-time.Duration(max(reply.Took, 0)) - f.stream.trip/2)
	if arrived.Before(f.sent) {
		arrived = f.sent
	}
	f.spent(migrate.PhaseTransfer, arrived.Sub(f.surveyed))
	f.gauges.mu.Lock()
	f.gauges.measured.Downtime = arrived.Sub(f.downtime.began)
	if !f.config.Checkpoint {
		f.gauges.measured.PhasesMS[migrate.KeyProven] = float64(f.tree.provenCount)
		f.gauges.measured.PhasesMS[migrate.KeyDumped] = float64(len(f.tree.misses))
		migrate.AddMisses(f.gauges.measured.PhasesMS, f.tree.misses)
	}
	f.gauges.mu.Unlock()
	if !f.verifies() {
		f.host.learn(time.Since(f.downtime.began) - f.sending)
	}
}

// flush has other hosts see what the tree has written to files that they see, too.
func (m *Migration) flush(ctx context.Context, patience time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, fmt.Errorf("the file server did not respond within %v", patience))
	defer cancel()
	return file.FlushShared(ctx, m.pids())
}

// quietAtMost is longer than a freeze that goes well.
const quietAtMost = 10 * time.Second

// quietAfter covers the promise and the destination's commit, which an overdue garbage collection would delay.
const quietAfter = 300 * time.Millisecond

// decisionTakes is about what comes after the freeze until the process runs: the
// promise, the decision in the log, the order to resume.
const decisionTakes = 10 * time.Millisecond

// planFreeze notes that the process is about to stand still.
func (f *freeze) planFreeze() error {
	var err error
	if f.plan.FrozenAt, err = bootClock(); err != nil {
		return err
	}
	return f.save()
}

// patient ends when the rest takes too long.
func (f *freeze) patient(ctx context.Context, s *precopy.Survey) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, f.patience(s), errors.New("timed out waiting for the destination to finish the final round"))
}

// patience is how long the rest may take.
func (f *freeze) patience(s *precopy.Survey) time.Duration {
	f.gauges.mu.Lock()
	speed := f.gauges.pace.Speed
	f.gauges.mu.Unlock()
	allowed := silenceTimeout + silenceFactor*f.dumped.Sub(f.downtime.began)
	if speed > 0 {
		allowed += silenceFactor * time.Duration(float64(s.Pages()*image.PageSize)/speed*float64(time.Second))
	}
	if f.verifies() {
		private, shared := f.memory.SentBytes()
		allowed += time.Duration((private+shared)/slowestBytes) * time.Second
	}
	return allowed
}

// surveyFrozen looks for the last time. The layout is what the image says.
func (f *freeze) surveyFrozen(ctx context.Context) (*precopy.Survey, error) {
	layout := f.image.Layout(int(f.round))
	f.noteSuspects()
	if err := f.memory.Collect(ctx, f.processes, layout, true); err != nil {
		return nil, err
	}
	if err := f.memory.AddPinned(f.processes, func(pid int) []image.AddressRange { return uring.Pinned(f.dump, pid) }); err != nil {
		return nil, err
	}
	s, err := f.survey(ctx, layout, true)
	if err != nil {
		return nil, err
	}
	if err := f.scheduleFinal(s); err != nil {
		return nil, err
	}
	return s, f.memory.RecordGuards(f.processes, f.image)
}

// unfreeze lets the process go on after a freeze that is to be tried again.
// Nothing has been sent. If something was lost, it is not tried again: Resume tells.
func (m *Migration) unfreeze(ctx context.Context) error {
	if m.config.Relays != nil {
		m.config.Relays.Abort(m.config.Migration)
	}
	m.network.ResumeConnections()
	if m.plan.Locks != nil { // no thread may run before they are back
		if err := m.tree.seizeAll(ctx); err != nil {
			return err
		}
	}
	if err := m.tree.rejoin(); err != nil {
		return err
	}
	if err := m.tree.thaw(); err != nil {
		return err
	}
	taken, err := m.tree.retakeLocks(ctx)
	if err != nil {
		return err
	}
	m.lose("file locks lost: ", taken...)
	frozen := m.downtime.began
	m.downtime = downtime{}
	m.plan = settled(m.plan)
	if err := m.save(); err != nil {
		return err
	}
	err = m.tree.release()
	if !frozen.IsZero() {
		m.stops.add(time.Since(frozen))
	}
	m.network.DeliverHeld(ctx)
	if err == nil && m.plan.Lost != "" {
		err = errors.New(m.plan.Lost)
	}
	return err
}
