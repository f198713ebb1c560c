package source

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

const (
	// undoTimeout is how long undoing may take, whatever the caller's context says.
	undoTimeout = 30 * time.Second
	// The destination may hold the locks until it has heard that its shell is
	// not needed. It is asked again so often, for so long.
	lockEvery = 5 * time.Millisecond
	lockFor   = 3 * time.Second
	// A thread that is found in the middle of a remote call gets so much time,
	// and if that is not sure, so often.
	inCallFor    = 2 * time.Millisecond
	perhapsTries = 25
)

// Resumed is how the process goes on at the source.
type Resumed struct {
	// KilledAtSource says that it does not: somebody killed it while it was frozen.
	// Ended says that it had ended by then.
	KilledAtSource bool
	Ended          bool
	// Lost is what the process does not have any more, for people; empty if it
	// is as before. File locks are free while it stands still, and another
	// process may take one.
	Lost string
	// Downtime is from the first thread stopped to the last one resumed; zero
	// if the process was not frozen.
	Downtime time.Duration
	PhasesMS map[string]float64
}

// Resume undoes everything, in whatever state the migration is, and lets the
// process go on as before; it also closes the connection to the destination.
// Called again it returns the same, and after an error it goes on with what is
// left to undo. If the process itself cannot be mended, it stands still for a
// while in the hope of another try, and then runs all the same.
func (m *Migration) Resume(ctx context.Context) (Resumed, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	err := m.resume(ctx)
	m.resumed.Lost = m.plan.Lost
	return m.resumed, err
}

func (m *Migration) resume(ctx context.Context) error {
	if m.phase == phaseOver {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), undoTimeout)
	defer cancel()
	// The destination lets go of what it has, file locks too. Closing can take
	// seconds if it does not listen (TLS says goodbye), and the process waits, or
	// who wants to reach it.
	if m.stream.conn != nil {
		m.host.background.Go(func() { _ = m.stream.conn.Close() })
	}
	m.phase = max(m.phase, phaseResuming)
	m.withdrawMemory()
	frozenAt := m.plan.FrozenAt
	start := time.Now()
	if err := m.catch(ctx); err != nil {
		return fmt.Errorf("resuming the process: %w", err)
	}
	if !m.recovered { // catch has done that otherwise, if it was still to be done
		m.network.PutWaitingBack()
		m.network.ResumeConnections()
	}
	_ = m.tree.seizeAll(ctx) // which shows who was killed; thaw copes with the others
	// Nobody ends by himself as long as the tree stands still.
	var killed bool
	var killedInPart []error
	if m.downtime.still {
		killed, killedInPart = m.processes.Ended(), m.tree.endedInPart()
	}
	if err := m.tree.thaw(); err != nil {
		return fmt.Errorf("resuming the process: %w", err)
	}
	var errs []error
	taken, lockErr := m.tree.retakeLocks(ctx)
	if !killed && !m.processes.Ended() { // before the plan forgets the locks
		m.lose("killed while frozen: ", killedInPart...)
		m.lose("file locks lost: ", taken...)
		if m.plan.Unlocked {
			m.lose("", errors.New("the agent died while transferring file locks: the process may have run without them for a while, and any that it released in that time were reacquired"))
		}
		if lockErr != nil {
			m.lose("", lockErr)
		}
	}
	// The plan must not say any more what would harm the process once it runs.
	m.plan = settled(m.plan)
	errs = append(errs, m.save())
	for _, p := range m.processes {
		errs = append(errs, p.Release())
	}
	switch {
	case killed:
		m.resumed.KilledAtSource = true
	case m.processes.Ended():
		m.resumed.Ended = !m.resumed.KilledAtSource // by what another try knew
	default:
		errs = append(errs, lockErr)
	}
	m.downtime.still = false
	if frozenAt != 0 {
		var err error
		m.resumed.Downtime, err = m.stood(frozenAt)
		errs = append(errs, err)
		m.spent(migrate.PhaseResume, time.Since(start))
		m.resumed.PhasesMS = m.Measured().PhasesMS
	}
	m.network.DeliverHeld(ctx)
	if err := m.network.EndHold(); err != nil { // to be tried again
		return fmt.Errorf("resuming the process: %w", errors.Join(append(errs, err)...))
	}
	errs = append(errs, m.leave(ctx))
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("resuming the process: %w", err)
	}
	return nil
}

// stood is how long the process has stood still.
func (m *Migration) stood(frozenAt int64) (time.Duration, error) {
	if !m.downtime.began.IsZero() {
		return time.Since(m.downtime.began), nil
	}
	now, err := bootClock()
	return time.Duration(max(now-frozenAt, 0)), err
}

// leave moves the tree back to where it was, ends the tracking and lets go of
// everything. After an error it may be called again.
func (m *Migration) leave(ctx context.Context) error {
	if m.tree.grouped {
		if m.left.IsZero() {
			m.left = time.Now()
		}
		if err := m.tree.leaveGroup(ctx); err != nil {
			if time.Since(m.left) < leaveFor {
				return err
			}
			// Others wait for the end of this, and the process runs.
			m.lose("the process remains in the migration's cgroup: ", err)
		}
		m.tree.grouped = false
	}
	// What is only ours goes away whatever it says.
	m.phase = phaseOver
	var errs []error
	for _, p := range m.processes {
		errs = append(errs, p.Close())
	}
	m.closeStorage()
	m.closeSuspects()
	if m.dump != nil {
		errs = append(errs, m.dump.Close())
		m.host.inBackground(func() error { return errors.Join(m.dump.Witness.Close(), m.memory.Close()) })
	}
	if m.tree.births != nil {
		errs = append(errs, m.tree.births.Close())
	}
	return errors.Join(errs...)
}

// leaveFor is how long it is tried.
const leaveFor = time.Minute
