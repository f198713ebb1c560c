package session

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/agent/internal/network"
	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// Config is the part of the agent's configuration that sessions need.
type Config struct {
	Source      engine.Source
	Target      engine.Target
	Credentials *trust.Credentials // signs and verifies checkpoints
	Streams     string             // the cgroup of the processes that keep relayed streams open
	Version     string
}

// Dependencies connect the sessions to the cluster and to the host's processes.
type Dependencies struct {
	// Ask calls one coordinator after another until one answers.
	Ask func(ctx context.Context, call func(context.Context, migratev1.CoordinatorClient) error) error
	// Dial connects to the page listener of another agent. The error is ECONNREFUSED if nothing listens there.
	Dial        func(ctx context.Context, host, address string) (net.Conn, error)
	PageAddress string
	// QuickCheck finds the blockers that need no engine, and reports true if there are none. busy is the process's migration.
	QuickCheck func(pid int, busy string) (engine.Inspection, bool)
	// SetFencedCopies publishes the migrations whose process this host runs although it was fenced. It may be nil.
	SetFencedCopies func(migrations []string)
	Detours         network.Detours // may be nil
}

// A Table holds the sessions of one agent.
type Table struct {
	*daemon.Daemon
	Dependencies                    // set by Resume
	Relays       *relay.Host        // likewise
	Addresses    *network.Addresses // likewise

	config    Config
	journal   *journal.Journal
	recovered []entry // from Open until Resume
	locks     processLocks
	drivers   sync.WaitGroup // the goroutines that call the engine
	publishMu sync.Mutex     // orders the calls of SetFencedCopies
	detourMu  sync.Mutex     // orders the calls of Detours; taken before mu

	mu       sync.Mutex
	sessions map[string]*session // by migration
	barred   map[string]bar      // by migration
}

// A bar rejects the attempts up to an epoch, whose ABORT may have overtaken their other commands.
type bar struct {
	epoch uint64
	since time.Time
}

// NewTable returns an empty table. Call Open and Resume before any other method but those that stop it.
func NewTable(d *daemon.Daemon, c Config) *Table {
	return &Table{Daemon: d, config: c, sessions: make(map[string]*session), barred: make(map[string]bar)}
}

// Open reads the journal, and does the recovery that needs no coordinator. It returns the number of sessions found.
func (t *Table) Open(j *journal.Journal) (n int, err error) {
	t.journal = j
	if t.recovered, err = readEntries(j); err != nil {
		return 0, err
	}
	var leaving []json.RawMessage
	var arriving []string
	for _, e := range t.recovered {
		switch {
		case e.Outcome != "":
		case e.Side == migrate.SideTarget:
			arriving = append(arriving, e.Migration)
		case e.Plan != nil:
			leaving = append(leaving, e.Plan)
		}
	}
	if err := t.config.Source.Sweep(leaving, arriving); err != nil { // frozen processes may be waiting, so go on
		t.Log.Warn("failed to clean up after earlier migrations", logline.KeyError, err)
	}
	return len(t.recovered), t.undoInspections()
}

// Resume continues the journal's sessions and relayed streams. Call it before serving any command.
func (t *Table) Resume(deps Dependencies, addresses *network.Addresses) (err error) {
	t.Dependencies, t.Addresses = deps, addresses
	t.Relays, err = relay.Open(relay.Config{
		Host: t.Host, Address: t.PageAddress, Dial: t.Dial, Journal: t.journal, Group: t.config.Streams,
		Patience: t.Timing.Relayed, Pause: t.Backoff, Logger: t.Log,
	})
	if err != nil {
		return err
	}
	t.Closers.Push("streams", t.Relays.Close)
	for _, e := range t.recovered {
		t.recover(e)
	}
	t.recovered = nil
	for _, migration := range t.Relays.Undecided() {
		if s := t.lookup(migration); s == nil || s.state().Phase == phaseOver {
			t.Relays.Abort(migration)
		}
	}
	t.Tasks.Go(t.expire)
	return nil
}

// recover continues a session of an earlier agent.
func (t *Table) recover(e entry) {
	s := t.newSession(e)
	s.recovered = true
	s.reserved.set()
	s.failed = errors.New("the reservation was lost when the agent restarted")
	s.log.Info("recovering", keyPhase, string(e.Phase), logline.KeyOutcome, string(e.Outcome))
	if e.Side == migrate.SideSource && e.Phase != phaseOver || e.Phase == phasePrepared {
		t.Addresses.Withhold(e.Addresses)
	}
	drive := (&incoming{session: s}).continueRecovered
	switch {
	case e.Phase == phaseOver:
		s.over.set()
		if !e.Acknowledged {
			s.report(endedEvent(&e))
		}
		drive = func() {
			s.lacksMemory() // which resumes the handling of page faults
			t.Tasks.Go(s.watchForFence)
		}
	case e.Side == migrate.SideSource:
		drive = (&outgoing{session: s}).continueRecovered
	}
	if e.Standalone {
		drive = s.finishStandalone(drive)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.addLocked(s, drive)
}

// addLocked adds a session and starts its goroutines.
func (t *Table) addLocked(s *session, drive func()) {
	t.sessions[s.entry.Migration] = s
	if !s.entry.Standalone && (s.entry.Phase != phaseOver || !s.entry.Acknowledged) {
		t.Tasks.Go(s.sendReports)
	}
	t.drivers.Go(drive)
}

// admit journals and starts a new session. If the migration already has one, isRepeat decides whether the command
// was only repeated, and that session is returned. Otherwise it belongs to a superseded attempt, and is aborted first.
func (t *Table) admit(ctx context.Context, s *session, drive func(), isRepeat func(*session) bool) (*session, error) {
	for {
		old, err := t.tryAdmit(s, drive)
		if err != nil || old == s || isRepeat(old) {
			return old, err
		}
		if err := old.supersede(ctx); err != nil {
			return nil, err
		}
	}
}

// tryAdmit returns s if it was admitted, and otherwise the migration's existing session.
func (t *Table) tryAdmit(s *session, drive func()) (*session, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := s.entry
	if e.Epoch <= t.barred[e.Migration].epoch {
		return nil, status.Errorf(codes.FailedPrecondition, "migration %s was aborted", e.Migration)
	}
	if old := t.sessions[e.Migration]; old != nil {
		if err := old.checkEpoch(e.Epoch); err != nil {
			return nil, err
		}
		if side := old.state().Side; side != e.Side {
			return nil, status.Errorf(codes.FailedPrecondition, "this host is the %s of migration %s", side, e.Migration)
		}
		return old, nil
	}
	if t.Stopping.Err() != nil {
		return nil, errShuttingDown
	}
	if busy := t.busyLocked(e.PIDs, e.Migration); busy != "" {
		return nil, status.Errorf(codes.FailedPrecondition, "process %d is in migration %s", e.PIDs[0], busy)
	}
	if err := s.entry.write(t.journal); err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	t.addLocked(s, drive)
	return s, nil
}

var errShuttingDown = status.Error(codes.Unavailable, "the agent is shutting down")

func (t *Table) lookup(migration string) *session {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sessions[migration]
}

func (t *Table) all() []*session {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.sessions))
}

// Active returns the number of unfinished sessions.
func (t *Table) Active() int {
	return len(slices.DeleteFunc(t.all(), func(s *session) bool { return s.state().Phase == phaseOver }))
}

// Busy returns the unfinished migration, other than except, that a process is in, or "".
func (t *Table) Busy(pid int, except string) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.busyLocked([]int{pid}, except)
}

func (t *Table) busyLocked(pids []int, except string) string {
	for id, s := range t.sessions {
		if e := s.state(); id != except && e.Phase != phaseOver && slices.ContainsFunc(pids, func(pid int) bool { return slices.Contains(e.PIDs, pid) }) {
			return id
		}
	}
	return ""
}

// Live reports whether a migration or inspection is still working on processes of this host.
func (t *Table) Live(migration string) bool {
	var pid int
	migration = engine.MigrationOf(migration)
	if n, _ := fmt.Sscanf(migration, inspectionID, &pid); n == 1 {
		return t.locks.held(pid)
	}
	s := t.lookup(migration)
	return s != nil && (s.state().Phase != phaseOver || s.lacksMemory())
}

// expire drops old bars, and the finished sessions that no coordinator has told this host to forget.
func (t *Table) expire() {
	var finished []*session // at the previous tick
	for tick := time.Tick(t.Timing.Keep); ; {
		select {
		case <-t.Alive.Done():
			return
		case now := <-tick:
			t.mu.Lock()
			maps.DeleteFunc(t.barred, func(_ string, b bar) bool { return now.Sub(b.since) > t.Timing.Keep })
			t.mu.Unlock()
		}
		old := finished
		finished = slices.DeleteFunc(t.all(), func(s *session) bool { return s.state().Phase != phaseOver })
		for _, s := range finished {
			if !slices.Contains(old, s) {
				continue
			}
			resp, err := t.askDecision(t.Alive, s.state())
			serving := s.state().Detour && !resp.GetFenced() // a route may have yet to return
			if err == nil && (!resp.GetKnown() || migrate.State(resp.GetState()).Final() && !serving) {
				s.forgetIfOver()
			}
		}
	}
}

// StopAdmitting begins the shutdown. No session starts after it has returned.
func (t *Table) StopAdmitting() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.Stop()
}

// Wait returns when no session calls the engine any more.
func (t *Table) Wait() { t.drivers.Wait() }

// AwaitReports waits briefly until the coordinators know the outcome of each finished session.
func (t *Table) AwaitReports(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*t.Timing.Report)
	defer cancel()
	for _, s := range t.all() {
		if e := s.state(); e.Phase != phaseOver || e.Acknowledged {
			continue
		}
		select {
		case <-s.aborted.done:
		case <-s.committed.done:
		case <-s.dropped.done:
		case <-ctx.Done():
			return
		}
	}
}

// decisionDeadline ends when a session must stop waiting for the decision. A shutdown waits for a while, because
// signals that are pending for a frozen copy are forwarded at its disposal, and the next agent has no connection for them.
func (t *Table) decisionDeadline() (ctx context.Context, release func()) {
	ctx, cancel := context.WithCancel(t.Alive)
	unhook := context.AfterFunc(t.Stopping, func() {
		wait.Sleep(ctx, t.Timing.Decided)
		cancel()
	})
	return ctx, func() {
		unhook()
		cancel()
	}
}
