package agent

import (
	"cmp"
	"context"
	"errors"
	"net"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// errStopping ends what an agent that is to stop may give up by itself.
var errStopping = errors.New("the source agent is shutting down")

// An outgoing is a session's goroutine on the source.
type outgoing struct {
	*session
	migration Outgoing // nil before it was started
	config    SourceConfig
	// The page stream, open until this is over: signals cross after COMMIT.
	pageAddress string
	token       []byte
	conn        net.Conn
	hushed      *hush    // nil: this agent has not silenced the host
	serving     *serving // nil unless the mode allows post-copy

	// Of a checkpoint, whose destination is in this agent (checkpoint.go).
	connect func() net.Conn
	events  SourceEvents
}

// A hush is the silence about the addresses that go along, being made.
type hush struct {
	done chan struct{}
	err  error

	ended error // why it could not be ended, of which a part may have been
}

var _ SourceEvents = (*outgoing)(nil)

// begin starts a migration away from here and takes it to its end.
func (o *outgoing) begin() {
	defer o.hangUp()
	defer o.stopServing()
	err := o.move()
	if o.agent.alive.Err() != nil {
		return // killed: the next agent finds the journal
	}
	if err == nil && !o.config.Options.Rehearse {
		o.promised()
		return
	}
	if err != nil {
		o.logger.Info("aborting migration", keyReason, err)
	}
	o.giveUp(err)
}

// resumeRecovered takes up what an agent that died has left.
func (o *outgoing) resumeRecovered() {
	defer o.stopServing()
	if e := o.is(); e.Phase == phasePromised {
		o.standing(promised(e.Measured))
		o.resumeServing()
		o.promised()
		return
	}
	o.giveUp(errors.New("the source agent was restarted"))
}

// move runs the engine until the process is frozen and the destination
// prepared.
func (o *outgoing) move() error {
	// An order to abort ends it, and so does an order to stop; neither does
	// once it is promised, since the engine has nothing left to do by then.
	ctx, cancel := context.WithCancelCause(o.agent.alive)
	defer cancel(nil)
	watched := make(chan struct{})
	defer func() { cancel(nil); <-watched }()
	go func() {
		defer close(watched)
		select {
		case <-o.aborted:
			cancel(errAborted)
		case <-o.agent.stopping.Done():
			cancel(errStopping)
		case <-ctx.Done():
		}
	}()
	err := o.run(ctx)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx) // says more than what it led to
	}
	return err
}

func (o *outgoing) run(ctx context.Context) (err error) {
	if o.migration, err = o.agent.config.Source.Start(ctx, o.config); err != nil {
		return err
	}
	events := SourceEvents(o)
	if o.connect != nil {
		o.conn, events = o.connect(), o.events
	} else if o.conn, err = o.dial(ctx); err != nil {
		return err
	}
	o.serveMemory()
	if err := o.migration.Run(ctx, o.conn, events); err != nil {
		return err
	}
	if o.config.Options.Rehearse || o.is().Phase == phasePromised {
		return nil
	}
	return errors.New("the transfer ended before the source was ready to commit")
}

// hangUp closes the page stream. The destination learns by it that there is
// nothing to wait for.
func (o *outgoing) hangUp() {
	if o.conn != nil {
		o.conn.Close()
	}
}

// Progress is called by the engine.
func (o *outgoing) Progress(p migrate.Progress) {
	if p.Bytes > 0 {
		o.agent.journal.hold(holdCopying)
	}
	o.progress(p, o.migration.Measured().Rounds)
}

// Frozen is called by the engine.
func (o *outgoing) Frozen() {
	o.logger.Debug("frozen")
	o.agent.journal.hold(holdStopped)
	o.standing(frozen())
	o.bear(frozenPatience)
	e := o.is()
	if len(e.Addresses) == 0 || o.hushed != nil {
		return
	}
	h := &hush{done: make(chan struct{})}
	o.hushed = h
	o.agent.running.Go(func() { // it takes a while, and there is something else to do
		defer close(h.done)
		h.err = o.agent.addresses.hush(e.Migration, e.Addresses)
	})
}

// Promise is called by the engine. It notes the promise and has it sent. From
// then on this agent, and every one after it, waits for the log.
func (o *outgoing) Promise(m migrate.Measured) error {
	o.agent.journal.hold(holdPromising)
	if err := o.awaitHush(); err != nil {
		return err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.config.Options.Rehearse:
		return errors.New("a rehearsal cannot commit")
	case o.decision == migrate.DecisionAbort:
		return errAborted
	case o.agent.stopping.Err() != nil:
		return errStopping
	}
	if err := o.noteLocked(func(e *entry) { e.Phase, e.Measured = phasePromised, m }); err != nil {
		return err
	}
	o.agent.journal.hold(holdPromised)
	o.bear(0) // as the destination does
	o.logger.Info("promised", "rounds", len(m.Rounds), "bytes", m.Bytes, "wire_bytes", m.WireBytes)
	o.standingLocked(promised(m))
	return nil
}

// Unfrozen is called by the engine. Nothing is undecided any more.
func (o *outgoing) Unfrozen() {
	o.standing(nil)
	o.bear(o.agent.timing.Broken)
	if err := o.stay(); err != nil {
		o.hushed.ended = err // so that the next try ends: the host is neither silent nor can it be made so
		o.logger.Error("failed to resume ARP/NDP for service addresses", keyError, err)
		return
	}
	o.hushed = nil
}

// hushTimeout bounds how long a frozen process waits for the host to be silent.
const hushTimeout = 10 * time.Second

// awaitHush returns when the host is silent, if it is to be.
func (o *outgoing) awaitHush() error {
	if o.hushed == nil {
		return nil
	}
	timer := time.NewTimer(hushTimeout)
	defer timer.Stop()
	select {
	case <-o.hushed.done:
		return cmp.Or(o.hushed.err, o.hushed.ended)
	case <-o.aborted:
		return errAborted
	case <-timer.C:
		return errors.New("timed out suppressing ARP/NDP for the service addresses")
	}
}

// stay ends the silence about the addresses, which stay here, if there is one.
func (o *outgoing) stay() error {
	e := o.is()
	if len(e.Addresses) == 0 || o.hushed == nil && !o.recovered {
		return nil
	}
	failed := false
	if o.hushed != nil {
		<-o.hushed.done
		failed = o.hushed.err != nil
	}
	err := o.agent.addresses.stay(e.Migration, o.heardUpTo(), e.Addresses)
	if failed && err != nil {
		o.logger.Warn("failed to undo incomplete ARP/NDP suppression", keyError, err)
		return nil
	}
	return err
}

// promised waits for the log's word and carries it out.
func (o *outgoing) promised() {
	left, done := o.agent.leaves()
	defer done()
	if !o.is().Alone {
		o.agent.running.Go(func() { o.askForEnd(left) })
	}
	select {
	case <-o.aborted:
		o.resume(func(*entry) {})
	case <-o.disposal:
		if o.awaitLastPage(left) {
			o.dispose()
		}
	case <-left.Done():
		// It stays as it is, for the next agent on this host.
	}
}

// askForEnd asks now and then what has become of a COMMIT, until ctx ends. There is no order any more for a host that was fenced,
// nor if an agent before this one has carried it out and could not note that.
func (o *outgoing) askForEnd(ctx context.Context) {
	select {
	case <-o.committed:
	case <-ctx.Done():
		return
	}
	for {
		select {
		case <-time.After(o.agent.timing.RetryMax):
		case <-ctx.Done():
			return
		}
		resp, err := o.agent.decision(ctx, o.is())
		if err != nil {
			continue
		}
		o.answered(resp)
		if (resp.GetFenced() || migrate.State(resp.GetState()).Final()) && resp.GetDecision() == migratev1.Decision_DECISION_COMMIT {
			o.postCopyOver.close()
			_ = o.orderDisposal(resp.GetAddressesIndex()) // or it is over by now
		}
	}
}

// giveUp ends a migration that has promised nothing, resumes first and reports
// after. A nil error means that a rehearsal went well.
func (o *outgoing) giveUp(err error) {
	o.resume(func(e *entry) {
		e.Rehearsed = err == nil
		if err != nil {
			e.Reason = err.Error()
		}
		if blocked, ok := errors.AsType[*BlockedError](err); ok {
			e.Blockers = blocked.Blockers
		}
	})
}

// resume lets the process run on here.
func (o *outgoing) resume(why func(*entry)) {
	o.agent.journal.hold(holdResuming)
	o.takeAddressesBack()
	var resumed Resumed
	stayed := false
	stay := func() (err error) { // once: later lists know better
		if !stayed {
			err = o.stay()
			stayed = err == nil
		}
		return err
	}
	done := o.persist("resuming the process", nil, func(ctx context.Context) (err error) {
		if err := o.recoverEngine(ctx); err != nil {
			return err
		}
		if o.migration != nil {
			if resumed, err = o.migration.Resume(ctx); err != nil {
				return errors.Join(err, stay()) // it may run already, and its clients do not wait until all is tidy
			}
		}
		o.agent.journal.hold(holdResumed)
		o.agent.relays.Abort(o.is().Migration)
		return stay()
	})
	if !done {
		return
	}
	if resumed.Lost != "" {
		o.logger.Error("the process is running but lost some resources", "lost", resumed.Lost)
	}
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

// takeAddressesBack puts on what a COMMIT that was turned round has taken off, in silence: packets that were held are for them.
func (o *outgoing) takeAddressesBack() {
	if addresses, index := o.is().Addresses, o.heardUpTo(); len(addresses) > 0 && index != 0 && o.is().Phase == phasePromised {
		_, _ = o.agent.addresses.arrive(index, addresses) // stay tries once more, and tells
	}
}

// dispose ends the frozen copy: the process runs at the destination.
func (o *outgoing) dispose() {
	o.agent.journal.hold(holdDisposing)
	e, disposed, lost := o.is(), false, ""
	done := o.persist("terminating the frozen copy", nil, func(ctx context.Context) (err error) {
		if err := o.handOver(ctx, &e); err != nil {
			return err
		}
		if o.migration != nil && !disposed {
			if lost, err = o.migration.Dispose(ctx); err != nil {
				return err
			}
			disposed = true
			o.agent.journal.hold(holdDisposed)
		}
		if err := o.agent.relays.Attend(e.Migration); err != nil {
			return err
		}
		if len(e.Addresses) > 0 { // that takes long, and clients wait for the other
			return o.agent.addresses.speak(e.Migration, e.Addresses)
		}
		return nil
	})
	if !done {
		return
	}
	if lost != "" {
		o.logger.Error("the process is running but lost some resources", "lost", lost)
	}
	o.finish(func(e *entry) { e.Outcome, e.Lost = migrate.OutcomeDisposed, lost })
}

// handOver gives up the service addresses and streams. It may be repeated.
func (o *outgoing) handOver(ctx context.Context, e *entry) error {
	// Without its address nobody here refuses what comes in late, and what was held
	// goes to where it is.
	if len(e.Addresses) > 0 {
		if err := o.agent.addresses.depart(o.heardUpTo(), e.Addresses); err != nil {
			return err
		}
	}
	if err := o.recoverEngine(ctx); err != nil {
		return err
	}
	return o.agent.relays.Commit(e.Migration) // which takes from the copy what stays here
}

// recoverEngine makes the engine's migration of a recovered session. One that
// has no plan had not begun with anything.
func (o *outgoing) recoverEngine(ctx context.Context) error {
	plan := o.is().Plan
	if o.migration != nil || !o.recovered || plan == nil {
		return nil
	}
	migration, err := o.agent.config.Source.Recover(ctx, plan, o.save)
	if err == nil {
		o.migration = migration
		o.agent.journal.hold(holdRecovered)
	}
	return err
}
