package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/daemon"
	"github.com/pagurus-project/pagurus/agent/internal/inventory"
	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/agent/internal/network"
	"github.com/pagurus-project/pagurus/agent/internal/rpc"
	"github.com/pagurus-project/pagurus/agent/internal/session"
	"github.com/pagurus-project/pagurus/agent/internal/uplink"
	"github.com/pagurus-project/pagurus/agent/internal/workload"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/migrate/wire"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// An Agent is one running agent.
type Agent struct {
	config    Config
	daemon    *daemon.Daemon
	sessions  *session.Table
	addresses *network.Addresses
	service   *rpc.Service

	// Only Start sets these.
	group  *member.Group
	uplink *uplink.Coordinators
}

// Surroundings are an agent's dependencies besides its engine and its journal.
type Surroundings struct {
	// Ask calls one coordinator after another until one answers.
	Ask func(ctx context.Context, call func(context.Context, migratev1.CoordinatorClient) error) error
	// Dial connects to the PageAddress of another host's agent, whose [Agent.Greet] gets the other end.
	// The error is ECONNREFUSED if nothing listens there.
	Dial        func(ctx context.Context, host, address string) (net.Conn, error)
	PageAddress string
	// Glance finds the blockers that need no engine, and reports true if there are none. busy is the migration that the process is in.
	Glance func(pid int, busy string) (look Inspection, ok bool)
	// Close, which may be nil, is called by [Agent.Close]. It returns when no call of Orders or Greet is running or will begin.
	Close func() error
	// Detours may be nil. Routes then move in the freeze.
	Detours Detours
}

// New creates an agent with the caller's dependencies, as for a simulation, and recovers the sessions in the store. Of the
// configuration it needs the host's name, the engine, the addresses, the timing and the logger. [Start] creates a real agent.
func New(c Config, store Store, around Surroundings) (*Agent, error) {
	a := newAgent(c)
	_, err := a.open(&journal.Journal{Store: store})
	if err == nil {
		err = a.sessions.Resume(session.Dependencies{Ask: around.Ask, Dial: around.Dial, PageAddress: around.PageAddress, QuickCheck: around.Glance, Detours: around.Detours}, a.addresses)
	}
	if err != nil {
		return nil, errors.Join(err, a.Close())
	}
	if around.Close != nil {
		a.daemon.Closers.Push("surroundings", around.Close)
	}
	return a, nil
}

func newAgent(c Config) *Agent {
	a := &Agent{config: c, daemon: daemon.New(c.Host, c.Timing, c.Logger)}
	a.sessions = session.NewTable(a.daemon, session.Config{Source: c.Source, Target: c.Target, Credentials: c.Credentials, Streams: c.Streams, Version: c.Version})
	processes := &inventory.Host{Workloads: workload.NewManagers(), Busy: func(pid int) string { return a.sessions.Busy(pid, "") }}
	if s, ok := c.Source.(*workload.Source); ok {
		processes.Workloads, processes.ChecksBoot = s.Managers, true
	}
	a.service = &rpc.Service{
		Sessions: a.sessions, Inventory: processes, Guests: c.Guests,
		Advertise: c.Advertise, Capabilities: c.Capabilities, HooksDir: c.HooksDir, Version: c.Version, FastPath: !c.NoFastPath,
	}
	return a
}

// open reads the journal, and returns the number of sessions in it.
func (a *Agent) open(j *journal.Journal) (sessions int, err error) {
	if sessions, err = a.sessions.Open(j); err == nil {
		a.addresses, err = network.OpenAddresses(a.daemon, a.config.Addresses, j)
	}
	return sessions, err
}

// Orders returns the service for coordinators. The caller authenticates them.
func (a *Agent) Orders() migratev1.AgentServer { return a.service }

// Greet reads the greeting of a connection from the agent of the host peer, and passes the connection on. After an error, the caller closes it.
func (a *Agent) Greet(conn net.Conn, peer string) error {
	defer context.AfterFunc(a.daemon.Alive, func() { conn.Close() })()
	if err := conn.SetDeadline(time.Now().Add(a.daemon.Timing.Greeting)); err != nil {
		return err
	}
	hello, err := wire.ReadHello(conn)
	if err := cmp.Or(err, conn.SetDeadline(time.Time{})); err != nil {
		return err
	}
	if hello.Probe && a.service.Network != nil {
		return a.service.Network.AnswerProbe(conn, peer)
	}
	return a.sessions.Accept(conn, hello, peer)
}

// Shutdown stops the agent gracefully, within ctx. Migrations that may still abort do so, and their processes resume.
// Those that only the coordinator can decide stay frozen for the next agent. Processes that have arrived keep running.
func (a *Agent) Shutdown(ctx context.Context) (err error) {
	a.sessions.StopAdmitting()
	idle := make(chan struct{})
	go func() {
		defer close(idle)
		a.sessions.Wait()
		a.sessions.AwaitReports(ctx)
	}()
	select {
	case <-idle:
	case <-ctx.Done():
		err = fmt.Errorf("shutdown timed out; remaining processes are recovered when the agent restarts: %w", ctx.Err())
	}
	if a.group != nil {
		err = errors.Join(err, a.group.Leave(ctx))
	}
	return errors.Join(err, a.Close())
}

// Close stops the agent as a crash would: it notifies nobody and touches no process.
func (a *Agent) Close() error {
	a.daemon.Kill() // first, or a session could take this for a graceful shutdown
	a.sessions.StopAdmitting()
	err := a.daemon.Closers.Close()
	a.sessions.Wait()
	a.daemon.Tasks.Wait()
	return err
}
