package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/internal/cleanup"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// An Agent is one running agent.
type Agent struct {
	config    Config
	timing    Timing
	logger    *slog.Logger
	journal   *journal
	around    Surroundings
	looks     *looks
	relays    *relay.Host
	addresses *serviceAddresses

	// Of one that Start has made.
	group        *member.Group
	coordinators *coordinators
	grpc         *grpc.Server

	// stopping ends when the agent is to stop in good order, alive when it
	// does nothing any more. Contexts of the whole agent, not of a call.
	stopping context.Context
	stop     context.CancelFunc
	alive    context.Context
	die      context.CancelFunc

	running  sync.WaitGroup // everything
	sessions sync.WaitGroup // those goroutines that call the engines
	closing  cleanup.Stack

	mu     sync.Mutex
	known  map[string]*session  // by migration
	barred map[string]barredRef // by migration
}

// A barredRef forbids an attempt whose ABORT came before what it aborts.
type barredRef struct {
	epoch uint64
	since time.Time
}

// Surroundings are what an agent reaches beside its engines and its journal.
type Surroundings struct {
	// Ask calls one coordinator after the other until one answers, with whatever.
	Ask func(ctx context.Context, call func(context.Context, migratev1.CoordinatorClient) error) error
	// Dial connects to the agent of a host, which has said that PageAddress. The other end goes to its [Agent.Greet]. If nobody
	// listens there the error is ECONNREFUSED.
	Dial        func(ctx context.Context, host, address string) (net.Conn, error)
	PageAddress string
	// Glance finds what rules a process out at once; ok says that nothing does. busy is a migration that it is in.
	Glance func(pid int, busy string) (look Inspection, ok bool)
	// Close, which may be nil, is part of the agent's. It returns when nobody is in a call of Orders or Greet, and nobody will be.
	Close func() error
}

// New makes an agent in surroundings of the caller's, as a simulation has them, and takes up what its predecessor has left in
// the store. Of the configuration it needs the host's name, the engines, the addresses, the timing and the logger. [Start] makes a real one.
func New(c Config, store Store, around Surroundings) (*Agent, error) {
	a := newAgent(c)
	entries, err := a.open(&journal{store: store, close: func() error { return nil }})
	if err == nil {
		err = a.begin(around, entries)
	}
	if err != nil {
		return nil, errors.Join(err, a.Close())
	}
	return a, nil
}

func newAgent(c Config) *Agent {
	if c.Timing == (Timing{}) {
		c.Timing = DefaultTiming()
	}
	a := &Agent{
		config: c, timing: c.Timing, logger: c.Logger.With(keyHost, c.Host), looks: newLooks(),
		known: map[string]*session{}, barred: map[string]barredRef{},
	}
	a.alive, a.die = context.WithCancel(context.Background())
	a.stopping, a.stop = context.WithCancel(a.alive)
	return a
}

// open reads the journal, and undoes at once what needs nobody's word.
func (a *Agent) open(j *journal) ([]entry, error) {
	a.journal = j
	a.closeLast("journal", j.close)
	entries, err := j.read()
	if err != nil {
		return nil, err
	}
	a.sweep(entries)
	if err := a.undoInspections(); err != nil {
		return nil, err
	}
	a.addresses, err = a.openAddresses()
	return entries, err
}

// begin has the sessions of the journal go on, before an order can ask for them.
func (a *Agent) begin(around Surroundings, entries []entry) error {
	a.around = around
	if err := a.openRelays(); err != nil {
		return err
	}
	for _, e := range entries {
		a.takeUp(e)
	}
	a.settleRelays()
	if around.Close != nil {
		a.closeLast("surroundings", around.Close)
	}
	a.running.Go(a.tidy)
	return nil
}

// closeLast notes a step of Close; the last one noted is done first.
func (a *Agent) closeLast(what string, do func() error) {
	a.closing.Push(what, do)
}

// Shutdown stops as politely as ctx allows. What may be given up is, and its
// process runs on here; what only the log can decide stays frozen, for the
// next agent on this host; what has arrived runs on.
func (a *Agent) Shutdown(ctx context.Context) error {
	a.admitNoMore()
	quiet := make(chan struct{})
	go func() {
		defer close(quiet)
		a.sessions.Wait()
		a.awaitReports(ctx)
	}()
	var err error
	select {
	case <-quiet:
	case <-ctx.Done():
		err = fmt.Errorf("shutdown timed out; remaining processes are recovered when the agent restarts: %w", ctx.Err())
	}
	if a.group != nil {
		err = errors.Join(err, a.group.Leave(ctx))
	}
	return errors.Join(err, a.Close())
}

// leaves ends when this agent waits no longer for the log's word, or done is called.
// One that is to stop waits for a while: signals that wait for a frozen copy cross
// when it is disposed of, and the next agent has no connection for them.
func (a *Agent) leaves() (left context.Context, done func()) {
	left, leave := context.WithCancel(a.alive)
	unhook := context.AfterFunc(a.stopping, func() {
		defer leave()
		timer := time.NewTimer(a.timing.Decided)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-left.Done():
		}
	})
	return left, func() {
		unhook()
		leave()
	}
}

// awaitReports waits until the ends of sessions have been heard of.
func (a *Agent) awaitReports(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*a.timing.Report)
	defer cancel()
	for _, s := range a.all() {
		if e := s.is(); e.Phase != phaseOver || e.Announced {
			continue
		}
		select {
		case <-s.aborted:
		case <-s.committed:
		case <-s.dropped:
		case <-ctx.Done():
			return
		}
	}
}

// Close ends the agent without a word to anybody and without touching any
// process, as a crash would.
func (a *Agent) Close() error {
	// In this order: a session that saw that it is to stop, and not yet that it
	// is dead, would give up in good order.
	a.die()
	a.admitNoMore()
	err := a.closing.Close()
	a.sessions.Wait()
	a.running.Wait()
	return err
}

// admitNoMore has no session begin any more after it has returned.
func (a *Agent) admitNoMore() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stop()
}

// all returns the sessions there are.
func (a *Agent) all() []*session {
	a.mu.Lock()
	defer a.mu.Unlock()
	var all []*session
	for _, s := range a.known {
		all = append(all, s)
	}
	return all
}

// addLocked adds a session and starts its goroutines.
func (a *Agent) addLocked(s *session, drive func()) {
	a.known[s.entry.Migration] = s
	if !s.entry.Alone && (s.entry.Phase != phaseOver || !s.entry.Announced) {
		a.running.Go(s.report)
	}
	a.sessions.Go(drive)
}

// takeUp goes on with a session that an earlier agent has left.
func (a *Agent) takeUp(e entry) {
	s := a.newSession(e)
	s.recovered = true
	close(s.reserved)
	s.failed = errors.New("the reservation was lost when the agent restarted")
	s.logger.Info("recovering", keyPhase, string(e.Phase), keyOutcome, string(e.Outcome))
	if e.Side == migrate.SideSource && e.Phase != phaseOver || e.Phase == phasePrepared {
		a.addresses.markSilent(e.Addresses)
	}
	drive := (&incoming{session: s}).resumeRecovered
	switch {
	case e.Phase == phaseOver:
		close(s.over)
		if !e.Announced {
			s.standing(ended(&e))
		}
		drive = func() { s.lacksMemory() } // which resumes the handling of faults
	case e.Side == migrate.SideSource:
		drive = (&outgoing{session: s}).resumeRecovered
	}
	if e.Alone {
		drive = s.settleAlone(drive)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.addLocked(s, drive)
}

// forget drops a session that is over.
func (a *Agent) forget(s *session) error {
	id := s.is().Migration
	a.mu.Lock()
	known := a.known[id] == s
	a.mu.Unlock()
	if known {
		if err := s.forgetMemory(); err != nil {
			return err
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.known[id] != s {
		return nil // forgotten already
	}
	if err := s.drop(); err != nil {
		return err
	}
	delete(a.known, id)
	return nil
}

// tidy forgets what the coordinators never told it to, because their record
// has ended without this host, and bars that nothing can run into any more.
func (a *Agent) tidy() {
	tick := time.NewTicker(a.timing.Keep)
	defer tick.Stop()
	old := map[*session]bool{} // those that were over at the last look
	for {
		select {
		case <-a.alive.Done():
			return
		case now := <-tick.C:
			a.mu.Lock()
			for id, b := range a.barred {
				if now.Sub(b.since) > a.timing.Keep {
					delete(a.barred, id)
				}
			}
			a.mu.Unlock()
		}
		over := map[*session]bool{}
		for _, s := range a.all() {
			e := s.is()
			if e.Phase != phaseOver {
				continue
			}
			over[s] = true
			if !old[s] {
				continue
			}
			resp, err := a.decision(a.alive, e)
			if err != nil || resp.GetKnown() && !migrate.State(resp.GetState()).Final() {
				continue
			}
			if err := a.forget(s); err != nil {
				s.logger.Error("failed to remove a journal entry", keyError, err)
			}
		}
		old = over
	}
}

// sweep takes away what an agent that died has left of migrations that were over. That is
// no reason not to start: others may wait.
func (a *Agent) sweep(entries []entry) {
	var leaving []json.RawMessage
	var arriving []string
	for _, e := range entries {
		switch {
		case e.Outcome != "":
		case e.Side == migrate.SideTarget:
			arriving = append(arriving, e.Migration)
		case e.Plan != nil:
			leaving = append(leaving, e.Plan)
		}
	}
	if err := a.config.Source.Sweep(leaving, arriving); err != nil {
		a.logger.Warn("failed to clean up after earlier migrations", keyError, err)
	}
}
