package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/network"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
)

var errTargetStopping = errors.New("the destination agent is shutting down")

// An incoming is the goroutine of a session on the destination.
type incoming struct {
	*session
	config   engine.TargetConfig
	skeleton engine.Incoming // nil before it is created or recovered
	conn     net.Conn
}

// newIncoming completes an entry from a request.
func (t *Table) newIncoming(a ReserveRequest, e entry) *incoming {
	e.Migration, e.Epoch, e.Side, e.Phase = a.Migration, a.Epoch, migrate.SideTarget, phaseReserved
	if o := a.Options; o.PIDs != migrate.PIDsPrivate && o.PIDs != migrate.PIDsAuto && !a.Inventory.Workload.Container() { // it needs the host's PIDs
		for _, p := range a.Inventory.Processes {
			e.PIDs = append(e.PIDs, p.PID)
		}
	}
	i := &incoming{session: t.newSession(e)}
	i.token = a.Token
	i.config = engine.TargetConfig{Migration: a.Migration, Epoch: a.Epoch, Inventory: a.Inventory, InventoryRead: a.InventoryRead, Options: a.Options, Save: i.savePlan}
	return i
}

// begin runs a new migration to its end.
func (i *incoming) begin() {
	if !i.reserve() {
		return
	}
	switch err := i.receive(); {
	case i.table.Alive.Err() != nil: // the next agent continues from the journal
	case err != nil:
		i.log.Info("aborting migration", logline.KeyReason, err)
		i.release(err.Error())
	default:
		i.awaitDecision()
	}
}

func (i *incoming) continueRecovered() {
	if i.state().Phase != phasePrepared {
		i.release("the destination agent was restarted")
		return
	}
	i.report(preparedEvent())
	i.awaitDecision()
}

func (i *incoming) recoverEngine(ctx context.Context) error {
	return recoverEngine(ctx, i.session, &i.skeleton, i.table.config.Target.Recover)
}

// reserve creates the skeleton, and reports whether there is one.
func (i *incoming) reserve() bool {
	t := i.table
	ctx, cancel := context.WithTimeout(t.Alive, t.Timing.Undo)
	defer cancel()
	t.hold(holdReserving)
	skeleton, blockers, warnings, err := t.config.Target.Reserve(ctx, i.config)
	if t.Alive.Err() != nil {
		return false
	}
	defer i.reserved.set()
	i.reservation, i.failed = Reservation{PageAddress: t.PageAddress, Blockers: blockers, Warnings: warnings}, err
	if err != nil || len(blockers) > 0 { // nothing is left to undo
		i.finish(func(e *entry) { e.Outcome, e.Acknowledged = migrate.OutcomeReleased, true })
		i.forgetIfOver()
		return false
	}
	i.skeleton, i.reservation.PID = skeleton, skeleton.PID()
	i.log.Info("reserved")
	return true
}

// receive waits for the source's connection and restores the process.
func (i *incoming) receive() error {
	t := i.table
	select {
	case i.conn = <-i.connections:
	case <-i.aborted.done:
		return errAborted
	case <-time.After(t.Timing.Reserved):
		return fmt.Errorf("%s did not connect within %v", i.state().Peer, t.Timing.Reserved)
	case <-t.Stopping.Done():
		return errTargetStopping
	}
	if err := i.update(func(e *entry) { e.Engaged = true }); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(t.Alive)
	conn, received := i.conn, make(chan struct{})
	defer close(received)
	t.Tasks.Go(func() {
		select {
		case <-i.aborted.done:
			cancel(errAborted)
		case <-t.Stopping.Done():
			cancel(errTargetStopping)
		case <-received: // the engine may go on reading in the background
		}
		select {
		case <-i.dropped.done:
		case <-ctx.Done():
		}
		cancel(nil)
		conn.Close() // wakes an engine that waits for the source
	})
	switch err := i.skeleton.Receive(ctx, conn, i.markPrepared); {
	case err != nil && ctx.Err() != nil:
		return context.Cause(ctx)
	case err == nil && i.state().Phase != phasePrepared:
		return errors.New("the restore ended before the process was prepared")
	default:
		return err
	}
}

// markPrepared is called by the engine before it tells the source.
func (i *incoming) markPrepared() error {
	i.table.hold(holdBuilt)
	i.mu.Lock()
	defer i.mu.Unlock()
	switch {
	case i.decision == migrate.DecisionAbort:
		return errAborted
	case i.table.Stopping.Err() != nil:
		return errTargetStopping
	}
	now, err := bootClock()
	if err == nil {
		err = i.updateLocked(func(e *entry) { e.Phase, e.PreparedAt = phasePrepared, now })
	}
	if err != nil {
		return err
	}
	i.setReconnectTimeout(0) // only late signals remain, and the process must not wait for a dead agent
	i.table.Addresses.Withhold(i.entry.Addresses)
	i.log.Info("prepared")
	i.reportFrozenLocked(preparedEvent())
	return nil
}

// bootClock returns CLOCK_BOOTTIME in nanoseconds, which continues across agent restarts and suspends.
func bootClock() (int64, error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return 0, fmt.Errorf("reading the boot clock: %w", err)
	}
	return now.Nano(), nil
}

// awaitDecision carries out the decision on a prepared migration.
func (i *incoming) awaitDecision() {
	ctx, release := i.table.decisionDeadline()
	defer release()
	select {
	case <-i.promised.done:
	case <-i.committed.done:
	case <-i.aborted.done:
	case <-ctx.Done():
		return // the skeleton stays frozen for the next agent
	}
	if i.aborted.isSet() { // also after a COMMIT
		i.release("")
	} else {
		i.commit()
	}
}

// AddAttempts is how often a frozen process waits for its service addresses. The network may be gone for good.
const AddAttempts = 5

// commit lets the process run on this host.
func (i *incoming) commit() {
	t := i.table
	t.hold(holdCommitting)
	addresses := i.state().Addresses
	var added []netip.Prefix
	announce := sync.OnceFunc(func() {
		t.Addresses.Announce(added)
		t.Addresses.Release(addresses) // the others are announced when a list adds them
		t.hold(holdAnnounced)
		i.announced.set()
	})
	var ran engine.Ran
	arrived, failures := len(addresses) == 0, 0
	done := i.retry("starting the restored process", i.aborted.done, func(ctx context.Context) (err error) {
		if !arrived { // the connections need their addresses
			if added, err = t.Addresses.Arrive(i.addressesIndex(), addresses); errors.Is(err, network.ErrNotAdded) {
				if failures++; failures == AddAttempts {
					i.log.Error("failed to add a service address; the process is running without it", logline.KeyError, err)
					err = nil
				}
			}
			if err != nil {
				return err
			}
			arrived = true
			t.hold(holdArriving)
		}
		ran, err = i.thaw(ctx, announce)
		return err
	})
	if !done {
		if t.Alive.Err() == nil { // an operator has attested that the process does not run here, so it must not
			i.release("")
		}
		return
	}
	i.finishCommit(ran)
	if ran.NeverRan {
		i.hangUp()
	} else {
		announce() // the engine does not announce if an earlier agent thawed the process, or if it has exited
	}
}

// finishCommit journals the result of the engine's Commit.
func (i *incoming) finishCommit(ran engine.Ran) {
	i.finish(func(e *entry) {
		e.DowntimeMS, e.PhasesMS = migrate.Milliseconds(ran.Downtime), ran.PhasesMS
		e.Outcome, e.Reason, e.Lost = migrate.OutcomeRunning, ran.Detail, convert.Text(ran.Detail)
		if ran.NeverRan {
			e.Outcome, e.Lost = migrate.OutcomeNeverRan, ""
		} else if !e.Standalone {
			e.Cgroups = ran.Cgroups
		}
	})
	i.table.Tasks.Go(i.watchForFence)
}

// thaw is the part of commit that follows the addresses.
func (i *incoming) thaw(ctx context.Context, announce func()) (ran engine.Ran, err error) {
	if err := i.recoverEngine(ctx); err != nil || i.skeleton == nil {
		return ran, cmp.Or(err, errors.New("the journal has no record of the skeleton process"))
	}
	ran, err = i.skeleton.Commit(ctx, announce)
	i.table.hold(holdRan)
	switch {
	case err != nil:
		return ran, err
	case ran.NeverRan:
		return ran, i.undoArrival()
	}
	if err := i.table.Relays.Commit(i.state().Migration); err != nil || ran.Downtime != 0 {
		return ran, err
	}
	// The measurement was lost with an earlier agent. The time since the skeleton was prepared is nearly all of it.
	now, err := bootClock()
	ran.Downtime = time.Duration(now - i.state().PreparedAt)
	ran.PhasesMS = map[string]float64{migrate.PhaseDecide: migrate.Milliseconds(ran.Downtime)}
	return ran, err
}

// undoArrival drops the relayed streams, and the addresses that a COMMIT or a coordinator's list may have added.
func (i *incoming) undoArrival() error {
	e := i.state()
	if i.table.Relays.Abort(e.Migration); len(e.Addresses) == 0 {
		return nil
	}
	err := i.table.Addresses.Depart(i.addressesIndex(), e.Addresses)
	if err == nil {
		i.table.Addresses.Release(e.Addresses)
	}
	return err
}

// release removes the skeleton. The reason is empty if the coordinator has decided that.
func (i *incoming) release(reason string) {
	i.hangUp()
	i.table.hold(holdReleasing)
	var ran *engine.Ran // set if this host was fenced after the thaw
	done := i.retry("removing the skeleton process", nil, func(ctx context.Context) error {
		err := i.recoverEngine(ctx)
		if err == nil && i.skeleton != nil {
			err = i.skeleton.Release(ctx)
		}
		if errors.Is(err, engine.ErrThawed) {
			ran = new(engine.Ran)
			*ran, err = i.skeleton.Commit(ctx, func() {}) // the addresses are the source's again
		}
		if err != nil {
			return err
		}
		return i.undoArrival()
	})
	if !done {
		return
	}
	if ran != nil {
		i.finishCommit(*ran)
		return
	}
	i.finish(func(e *entry) { e.Outcome, e.Reason = migrate.OutcomeReleased, cmp.Or(reason, e.Reason) })
	select {
	case i.conn = <-i.connections: // it arrived meanwhile; no more are accepted
		i.hangUp()
	default:
	}
}

func (i *incoming) hangUp() {
	if i.conn != nil {
		i.conn.Close()
	}
}
