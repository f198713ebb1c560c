package session

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

var (
	errAborted        = errors.New("the coordinator aborted the migration")
	errSourceStopping = errors.New("the source agent is shutting down")
)

// An outgoing is the goroutine of a session on the source.
type outgoing struct {
	*session
	config      engine.SourceConfig
	migration   engine.Outgoing // nil before it is started or recovered
	connect     func(context.Context) (net.Conn, error)
	pageAddress string
	events      engine.SourceEvents
	conn        net.Conn     // stays open until the session is over, because signals follow after the commit
	suppression *suppression // nil unless this agent has begun to suppress ARP/NDP
	serving     *serving     // nil unless the mode allows post-copy
}

// A suppression stops ARP/NDP for the migrating addresses. It runs beside the dump.
type suppression struct {
	done    chan struct{}
	err     error
	undoErr error // it was ended only in part
}

// suppressionTimeout bounds how long a frozen process waits for the suppression.
const suppressionTimeout = 10 * time.Second

// newOutgoing completes an entry from a request.
func (t *Table) newOutgoing(d StartRequest, e entry) *outgoing {
	e.Migration, e.Epoch, e.Side, e.Phase = d.Migration, d.Epoch, migrate.SideSource, phaseRunning
	e.PIDs, e.Peer, e.Addresses = append([]int{d.PID}, d.Options.With...), d.Destination, d.Addresses
	o := &outgoing{session: t.newSession(e)}
	o.config = engine.SourceConfig{Migration: d.Migration, Epoch: d.Epoch, PID: d.PID, Options: d.Options, Addresses: d.Addresses, Live: t.Live, Save: o.savePlan}
	o.events, o.connect = o, func(ctx context.Context) (net.Conn, error) { return o.dial(ctx, d.PageAddress, d.Token) }
	o.pageAddress, o.config.Storage.Plan = d.PageAddress, d.StoragePlan
	if d.AwaitFreeze {
		o.config.AwaitFreeze = o.awaitFreeze
	}
	return o
}

// begin runs a new migration to its end.
func (o *outgoing) begin() {
	defer func() {
		if o.stopServing(); o.conn != nil {
			o.conn.Close() // so that the destination stops waiting
		}
		if o.direct != nil {
			o.direct.Close()
		}
	}()
	switch err := o.transfer(); {
	case o.table.Alive.Err() != nil: // the next agent continues from the journal
	case err != nil:
		o.log.Info("aborting migration", logline.KeyReason, err)
		o.abort(err)
	case o.config.Options.Rehearse:
		o.resume(func(e *entry) { e.Rehearsed = true })
	default:
		o.awaitDecision(o.sendPromise())
	}
}

func (o *outgoing) continueRecovered() {
	defer o.stopServing()
	e := o.state()
	if e.Phase != phasePromised {
		o.abort(errors.New("the source agent was restarted"))
		return
	}
	o.report(promisedEvent(e.Measured))
	if e.PostCopy != nil && o.retry("recovering post-copy", o.aborted.done, o.recoverEngine) {
		o.serveMemory()
	}
	o.awaitDecision(nil)
}

func (o *outgoing) recoverEngine(ctx context.Context) error {
	return recoverEngine(ctx, o.session, &o.migration, o.table.config.Source.Recover)
}

// transfer runs the engine until the process is frozen and the destination is prepared. An ABORT or a shutdown cancels it.
func (o *outgoing) transfer() error {
	ctx, cancel := context.WithCancelCause(o.table.Alive)
	var watcher sync.WaitGroup
	defer func() { cancel(nil); watcher.Wait() }()
	watcher.Go(func() {
		select {
		case <-o.aborted.done:
			cancel(errAborted)
		case <-o.table.Stopping.Done():
			cancel(errSourceStopping)
		case <-ctx.Done():
		}
	})
	err := o.run(ctx)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx) // the engine's error is only its consequence
	}
	return err
}

func (o *outgoing) run(ctx context.Context) (err error) {
	if o.migration, err = o.table.config.Source.Start(ctx, o.config); err != nil {
		return err
	}
	if o.conn, err = o.connect(ctx); err != nil {
		return err
	}
	o.serveMemory()
	if err := o.migration.Run(ctx, o.conn, o.events); err != nil {
		return err
	}
	if o.config.Options.Rehearse || o.state().Phase == phasePromised {
		return nil
	}
	return errors.New("the transfer ended before the source was ready to commit")
}

// awaitFreeze reports that pre-copy has converged, and waits until the coordinator has run its hooks or armed the migration.
func (o *outgoing) awaitFreeze(ctx context.Context, estimate time.Duration) error {
	if err := o.update(func(e *entry) { e.Engaged = true }); err != nil {
		return err
	}
	o.report(&migratev1.ReportRequest{Event: &migratev1.ReportRequest_Converged{Converged: &migratev1.Converged{EstimateMs: migrate.Milliseconds(estimate)}}})
	defer o.report(nil)
	select {
	case <-o.mayFreeze.done:
		if err := o.dialPromise(ctx); err != nil {
			o.log.Warn("failed to connect for the promise; the coordinator will commit instead", logline.KeyError, err)
		}
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Progress implements [engine.SourceEvents], as do the next three methods.
func (o *outgoing) Progress(p migrate.Progress) {
	if p.Bytes > 0 {
		o.table.hold(holdCopying)
	}
	o.reportProgress(p, o.migration.Measured().Rounds)
}

func (o *outgoing) Frozen() {
	o.log.Debug("frozen")
	o.table.hold(holdStopped)
	o.mu.Lock()
	o.reportFrozenLocked(&migratev1.ReportRequest{Event: &migratev1.ReportRequest_Frozen{Frozen: &migratev1.Frozen{}}})
	o.mu.Unlock()
	o.setReconnectTimeout(frozenReconnectTimeout)
	e := o.state()
	if len(e.Addresses) == 0 || o.suppression != nil {
		return
	}
	s := &suppression{done: make(chan struct{})}
	o.suppression = s
	o.table.Tasks.Go(func() {
		defer close(s.done)
		s.err = o.table.Addresses.Suppress(e.Migration, e.Addresses)
	})
}

func (o *outgoing) Unfrozen() {
	o.report(nil)
	o.setReconnectTimeout(o.table.Timing.Broken)
	if err := o.keepAddresses(); err != nil {
		o.suppression.undoErr = err // the state is unknown, so the next freeze aborts
		o.log.Error("failed to resume ARP/NDP for service addresses", logline.KeyError, err)
		return
	}
	o.suppression = nil
}

// Promise journals the promise and has it sent. From then on, this agent and its successors wait for the decision.
func (o *outgoing) Promise(m migrate.Measured) error {
	o.table.hold(holdPromising)
	if err := o.awaitSuppression(); err != nil {
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.config.Options.Rehearse:
		return errors.New("a rehearsal cannot commit")
	case o.decision == migrate.DecisionAbort:
		return errAborted
	case o.table.Stopping.Err() != nil:
		return errSourceStopping
	}
	if err := o.updateLocked(func(e *entry) { e.Phase, e.Measured = phasePromised, m }); err != nil {
		return err
	}
	o.table.hold(holdPromised)
	o.setReconnectTimeout(0) // as the destination does
	o.log.Info("promised", "rounds", len(m.Rounds), "bytes", m.Bytes, "wire_bytes", m.WireBytes)
	o.reportFrozenLocked(promisedEvent(m))
	return nil
}

func (o *outgoing) awaitSuppression() error {
	if o.suppression == nil {
		return nil
	}
	select {
	case <-o.suppression.done:
		return cmp.Or(o.suppression.err, o.suppression.undoErr)
	case <-o.aborted.done:
		return errAborted
	case <-time.After(suppressionTimeout):
		return errors.New("timed out suppressing ARP/NDP for the service addresses")
	}
}

// keepAddresses resumes ARP/NDP for addresses that stay here, if it may have been suppressed.
func (o *outgoing) keepAddresses() error {
	e := o.state()
	if len(e.Addresses) == 0 || o.suppression == nil && !o.recovered {
		return nil
	}
	incomplete := false
	if o.suppression != nil {
		<-o.suppression.done
		incomplete = o.suppression.err != nil
	}
	err := o.table.Addresses.Keep(e.Migration, o.addressesIndex(), e.Addresses)
	if incomplete && err != nil {
		o.log.Warn("failed to undo incomplete ARP/NDP suppression", logline.KeyError, err)
		return nil
	}
	return err
}

// awaitDecision carries out the decision on a promised migration. arrived is the result of sendPromise.
func (o *outgoing) awaitDecision(arrived <-chan bool) {
	ctx, release := o.table.decisionDeadline()
	defer release()
	if !o.state().Standalone {
		o.table.Tasks.Go(func() { o.pollAfterCommit(ctx) })
	}
	for {
		select {
		case has := <-arrived:
			o.afterPromise(has)
			continue
		case <-o.aborted.done:
			o.resume(func(*entry) {})
		case <-o.mayDispose.done:
			if o.awaitLastPage(ctx) {
				o.dispose()
			}
		case <-ctx.Done(): // the process stays frozen for the next agent
		}
		return
	}
}

// pollAfterCommit asks for the end of a committed migration. No Dispose command comes for a fenced
// host, or if an earlier agent has carried it out and died before it could journal that.
func (o *outgoing) pollAfterCommit(ctx context.Context) {
	select {
	case <-o.committed.done:
	case <-ctx.Done():
		return
	}
	for wait.Sleep(ctx, o.table.Timing.RetryMax) {
		resp, err := o.table.askDecision(ctx, o.state())
		if err != nil {
			continue
		}
		o.applyAnswer(resp)
		if (resp.GetFenced() || migrate.State(resp.GetState()).Final()) && resp.GetDecision() == migratev1.Decision_DECISION_COMMIT {
			o.postCopyOver.set()
			_ = o.allowDisposal(resp.GetAddressesIndex()) // it may be over by now
		}
	}
}

// abort ends a migration that is not promised. It resumes the process first, and reports afterwards.
func (o *outgoing) abort(err error) {
	o.resume(func(e *entry) {
		e.Reason = err.Error()
		if blocked, ok := errors.AsType[*engine.BlockedError](err); ok {
			e.Blockers = blocked.Blockers
		}
	})
}

// resume lets the process continue on this host.
func (o *outgoing) resume(why func(*entry)) {
	t := o.table
	t.hold(holdResuming)
	// A reversed COMMIT has removed the addresses, and the held packets are for them.
	if e, index := o.state(), o.addressesIndex(); len(e.Addresses) > 0 && index != 0 && e.Phase == phasePromised {
		_, _ = t.Addresses.Arrive(index, e.Addresses) // keepAddresses tries again, and logs
	}
	var resumed engine.Resumed
	kept := false
	keepOnce := func() (err error) { // a later address list takes precedence
		if !kept {
			err = o.keepAddresses()
			kept = err == nil
		}
		return err
	}
	done := o.retry("resuming the process", nil, func(ctx context.Context) (err error) {
		if err := o.recoverEngine(ctx); err != nil {
			return err
		}
		if o.migration != nil {
			if resumed, err = o.migration.Resume(ctx); err != nil {
				return errors.Join(err, keepOnce()) // the process may be running, and its clients must not wait for the clean-up
			}
		}
		t.hold(holdResumed)
		t.Relays.Abort(o.state().Migration)
		return keepOnce()
	})
	if !done {
		return
	}
	o.logLoss(resumed.Lost)
	o.finish(func(e *entry) {
		e.Outcome, e.Lost = migrate.OutcomeResumed, resumed.Lost
		switch {
		case resumed.KilledAtSource:
			e.Outcome = migrate.OutcomeKilled
		case resumed.Ended:
			e.Outcome = migrate.OutcomeEnded
		}
		if o.migration != nil && !o.recovered {
			e.Measured = o.migration.Measured()
		}
		why(e)
		e.DowntimeMS, e.PhasesMS = migrate.Milliseconds(resumed.Downtime), resumed.PhasesMS
	})
}

func (o *outgoing) logLoss(lost string) {
	if lost != "" {
		o.log.Error("the process is running but lost some resources", "lost", lost)
	}
}

// dispose kills the frozen copy.
func (o *outgoing) dispose() {
	t := o.table
	t.hold(holdDisposing)
	e, disposed, lost := o.state(), false, ""
	done := o.retry("terminating the frozen copy", nil, func(ctx context.Context) (err error) {
		if err := o.handOver(ctx, &e); err != nil {
			return err
		}
		if o.migration != nil && !disposed {
			if lost, err = o.migration.Dispose(ctx); err != nil {
				return err
			}
			disposed = true
			t.hold(holdDisposed)
		}
		if err := t.Relays.Attend(e.Migration); err != nil || len(e.Addresses) == 0 {
			return err
		}
		return t.Addresses.Unsuppress(e.Migration, e.Addresses) // last, because it is slow and no client waits for it
	})
	if done {
		o.logLoss(lost)
		o.finish(func(e *entry) { e.Outcome, e.Lost = migrate.OutcomeDisposed, lost })
	}
}

// handOver gives up the service addresses and streams. It may be repeated.
func (o *outgoing) handOver(ctx context.Context, e *entry) error {
	// Without the address, this host does not reject late packets, and routes the held ones to the destination.
	if len(e.Addresses) > 0 {
		if err := o.table.Addresses.Depart(o.addressesIndex(), e.Addresses); err != nil {
			return err
		}
	}
	if err := o.recoverEngine(ctx); err != nil {
		return err
	}
	return o.table.Relays.Commit(e.Migration) // takes the descriptors that stay here from the frozen copy
}
