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

// finalRound is the state of the freeze.
type finalRound struct {
	try     int           // counted from 1
	last    bool          // the freeze will not be tried again
	frozen  time.Time     // when the first thread was stopped; zero if none was
	dump    time.Duration // from then until the image was complete
	still   bool          // all threads are stopped
	sums    *wire.Verify  // checksums of the frozen memory; nil until computed
	repairs int           // how often pages were retransmitted
}

// freeze runs the final round, numbered n, and returns when the destination is prepared.
func (m *Migration) freeze(ctx context.Context, heard *replies, events Events, n uint32) (err error) {
	defer freezer.KeepQuiet(quietAtMost)()

	// 1. Do all that is possible while the tree runs.
	if err := m.checkOutsiders(ctx, outsiderTimeout); err != nil {
		return err
	}
	anon.NoteWatches(m.dump, m.pids())
	if err := m.meet(ctx, StageConverged); err != nil {
		return err
	}
	if err := m.network.SettleConnections(ctx); err != nil {
		return err
	}
	if err := m.planFreeze(); err != nil {
		return err
	}
	m.tree.throttle.lift()
	if err := m.prepareDump(ctx); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	if err := m.meet(ctx, StageReady); err != nil {
		return err
	}

	// 2. Stop all threads and begin to hold packets. Downtime starts here.
	m.noteEstimate()
	m.final.frozen = time.Now()
	defer trace.StartRegion(ctx, "freeze").End()
	ctx, cancel := m.withinLimit(ctx, m.final.frozen)
	defer cancel()
	defer func() {
		if errors.Is(context.Cause(ctx), ErrDowntime) {
			err = m.overLimit("the switch-over", time.Since(m.final.frozen))
		}
	}()
	m.mayAsk(ctx, heard)
	if err := m.tree.stopForDump(ctx); err != nil {
		return errors.Join(m.checkTree(), err)
	}
	m.final.still = true
	events.Frozen()
	if young, err := m.carryYoung(); err != nil {
		return err
	} else if young && !m.final.last {
		return fmt.Errorf("%w: a new process has a large amount of memory that is not pre-copied yet", kind.ErrTryAgain)
	}
	if err := m.meet(ctx, StageStopped); err != nil {
		return err
	}
	if err := m.network.BeginHold(ctx); err != nil {
		return err
	}
	if err := m.checkTree(); err != nil {
		return err
	}
	stopped := time.Now()

	// 3. Take the image. Unless the tree is proven, only ptrace holds the threads, so they can run injected calls.
	scanned := m.scanAhead(ctx)
	defer scanned()
	flushed := m.flushAhead(ctx)
	if err := m.takeImage(ctx); err != nil {
		return err
	}
	if err := m.findDatabases(ctx, scanned); err != nil {
		return err
	}
	if m.server != nil { // post-copy reads the registers and memory of stopped threads
		if err := m.tree.seizeAll(ctx); err != nil {
			return err
		}
	}
	if err := m.tree.mustNotReturn(); err != nil {
		return err
	}
	if err := m.network.MustBeSettled(m.image); err != nil {
		return err
	}
	if err := m.network.BeginStaying(); err != nil {
		return err
	}
	if err := m.tree.releaseLocks(ctx); err != nil {
		return err
	}

	// 4. Freeze the cgroup, so that the tree stays frozen if the agent dies. Only
	// then may its sockets be put into repair mode.
	brief, cancelBrief := context.WithTimeout(ctx, standTimeout)
	defer cancelBrief()
	if err := m.tree.group.Freeze(brief); err != nil {
		return err
	}
	if err := flushed(brief); err != nil {
		return err
	}
	if err := m.dumpConnections(brief); err != nil {
		return err
	}
	if err := m.meet(ctx, StageDumped); err != nil {
		return err
	}
	dumped := time.Now()
	m.final.dump = dumped.Sub(m.final.frozen)

	// 5. Find the last dirty pages.
	scanned()
	s, err := m.surveyFrozen(ctx, n)
	if err != nil {
		return err
	}
	found := time.Now()
	m.spent(migrate.PhaseStop, stopped.Sub(m.final.frozen)+found.Sub(dumped))
	m.spent(migrate.PhaseDump, dumped.Sub(stopped))

	// 6. Send them and the image.
	patient, cancelPatient := m.patient(ctx, s)
	defer cancelPatient()
	sent, sending, err := m.sendFinal(patient, s, n, found)
	if err != nil {
		return err
	}
	if err := errors.Join(m.planStaleCopies(), m.planPostCopy()); err != nil {
		return err
	}

	// 7. Wait for the destination, and retransmit pages that dirty tracking missed.
	if !m.verifies() { // a ptrace stop can write to the rseq area
		if err := m.tree.stopLeaders(ctx); err != nil {
			return err
		}
	}
	reply, err := heard.await(patient, wire.Prepared, 0, wire.Differs)
	for ; err == nil && reply.Kind == wire.Differs; n++ {
		patient, cancel := m.patient(ctx, s)
		if err = m.sendAgain(patient, n+1, reply.Runs); err == nil {
			sent = time.Now()
			reply, err = heard.await(patient, wire.Prepared, 0, wire.Differs)
		}
		cancel()
	}
	if err == nil {
		err = errors.Join(m.tree.stopLeaders(ctx), m.planForward(ctx, reply.Addresses))
	}
	if err != nil {
		return err
	}
	m.recordDowntime(reply, found, sent, sending)
	freezer.KeepQuiet(quietAfter)
	return nil
}

// prepareDump does the slow parts of the dump that do not need a stopped tree.
func (m *Migration) prepareDump(ctx context.Context) error {
	if err := m.flush(ctx, 10*time.Second); err != nil {
		return err
	}
	if err := task.NoteIDs(ctx, m.dump, m.pids()); err != nil {
		return err
	}
	if m.tree.hasBaselines() {
		task.ReserveRegisters(m.dump)
		for _, p := range m.processes {
			p.PrepareStop()
		}
	}
	if err := mm.RefreshSpaces(m.dump, m.pids()); err != nil {
		return err
	}
	if err := m.tree.awaitEnded(ctx); err != nil {
		return err
	}
	return task.NoteWaits(m.dump, m.pids())
}

// recordDowntime records the source's share of the downtime.
func (m *Migration) recordDowntime(reply wire.Reply, found, sent time.Time, sending time.Duration) {
	// What was in the buffers of the network still had to cross when we had sent it
	// all: when the state had arrived is reckoned back from what the destination says
	// it took since, so that no two clocks are compared.
	arrived := time.Now().Add(-time.Duration(max(reply.Took, 0)) - m.stream.trip/2)
	if arrived.Before(sent) {
		arrived = sent
	}
	m.spent(migrate.PhaseTransfer, arrived.Sub(found))
	m.gauges.mu.Lock()
	m.gauges.measured.Downtime = arrived.Sub(m.final.frozen)
	if !m.config.Checkpoint {
		m.gauges.measured.PhasesMS[migrate.KeyProven] = float64(m.tree.provenCount)
		m.gauges.measured.PhasesMS[migrate.KeyDumped] = float64(len(m.processes) - m.tree.provenCount)
	}
	m.gauges.mu.Unlock()
	if !m.verifies() {
		m.host.learn(time.Since(m.final.frozen) - sending)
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
func (m *Migration) planFreeze() error {
	var err error
	if m.plan.FrozenAt, err = bootClock(); err != nil {
		return err
	}
	return m.save()
}

// patient ends when the rest takes too long.
func (m *Migration) patient(ctx context.Context, s *precopy.Survey) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, m.patience(s), errors.New("timed out waiting for the destination to finish the final round"))
}

// patience is how long the rest may take.
func (m *Migration) patience(s *precopy.Survey) time.Duration {
	m.gauges.mu.Lock()
	speed := m.gauges.pace.Speed
	m.gauges.mu.Unlock()
	allowed := silenceTimeout + silenceFactor*m.final.dump
	if speed > 0 {
		allowed += silenceFactor * time.Duration(float64(s.Pages()*image.PageSize)/speed*float64(time.Second))
	}
	if m.verifies() {
		private, shared := m.memory.SentBytes()
		allowed += time.Duration((private+shared)/slowestBytes) * time.Second
	}
	return allowed
}

// surveyFrozen looks for the last time. The layout is what the image says.
func (m *Migration) surveyFrozen(ctx context.Context, n uint32) (*precopy.Survey, error) {
	layout := m.image.Layout(int(n))
	m.noteSuspects()
	if err := m.memory.Collect(ctx, m.processes, layout, true); err != nil {
		return nil, err
	}
	if err := m.memory.AddPinned(m.processes, func(pid int) []image.AddressRange { return uring.Pinned(m.dump, pid) }); err != nil {
		return nil, err
	}
	s, err := m.survey(ctx, layout, true)
	if err != nil {
		return nil, err
	}
	if err := m.scheduleFinal(s); err != nil {
		return nil, err
	}
	return s, m.memory.RecordGuards(m.processes, m.image)
}

// unfreeze lets the process go on after a freeze that is to be tried again.
// Nothing has been sent. If something was lost, it is not tried again: Resume tells.
func (m *Migration) unfreeze(ctx context.Context) error {
	if m.config.Relays != nil {
		m.config.Relays.Abort(m.config.Migration)
	}
	m.network.ResumeConnections()
	if err := m.tree.thaw(); err != nil {
		return err
	}
	taken, err := m.tree.retakeLocks(ctx)
	if err != nil {
		return err
	}
	m.lose("file locks lost: ", taken...)
	frozen := m.final.frozen
	m.final.frozen, m.final.still, m.final.sums = time.Time{}, false, nil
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
