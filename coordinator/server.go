package coordinator

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/addresses"
	"github.com/pagurus-project/pagurus/coordinator/balance"
	"github.com/pagurus-project/pagurus/coordinator/drain"
	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/coordinator/guests"
	"github.com/pagurus-project/pagurus/coordinator/hooks"
	"github.com/pagurus-project/pagurus/coordinator/internal/enrollment"
	"github.com/pagurus-project/pagurus/coordinator/internal/quota"
	"github.com/pagurus-project/pagurus/coordinator/load"
	"github.com/pagurus-project/pagurus/coordinator/metrics"
	"github.com/pagurus-project/pagurus/coordinator/plan"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/coordinator/tokens"
	"github.com/pagurus-project/pagurus/internal/cleanup"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// A Server is one running coordinator.
type Server struct {
	config    Config
	logger    *slog.Logger
	audit     *audit
	group     *member.Group
	conns     *conns
	passing   quota.Counter // agents' calls, to the leader
	log       *replog.Log
	scheduler *scheduler.Scheduler
	addresses *addresses.Keeper
	guests    *guests.Keeper
	settings  *settings.Store
	tokens    *tokens.Store
	enroller  *enrollment.Service
	fleet     *fleet.Fleet
	listed    *fleet.Fleet // the same, as clients are shown it
	planner   *plan.Planner
	drains    *drain.Keeper
	hooks     *hooks.Keeper
	router    *hooks.Router
	monitor   *load.Monitor
	balancer  *balance.Keeper
	metrics   *metrics.Metrics
	grpc      *grpc.Server
	http      *http.Server
	httpAddr  net.Addr

	// stopping ends when the server is to stop; background work and streams
	// to clients end with it.
	stopping context.Context
	stop     context.CancelFunc
	running  sync.WaitGroup
	failed   chan error
	closing  cleanup.Stack
}

// Start makes a server and returns when it answers requests, which is before
// there is a leader.
func Start(c Config) (_ *Server, err error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	c = c.withDefaults()
	s := &Server{config: c, logger: c.Logger.With(logline.KeyServer, c.Name), failed: make(chan error, 1), passing: quota.Counter{Limit: maxPassed}}
	s.stopping, s.stop = context.WithCancel(context.Background())
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()

	c.Credentials.OnChange(logline.Certificate(s.logger))
	if err := os.MkdirAll(c.DataDir, 0o700); err != nil {
		return nil, fmt.Errorf("creating the data directory: %w", err)
	}
	if err := c.Credentials.KeepRevocations(filepath.Join(c.DataDir, "revoked-hosts")); err != nil {
		return nil, err
	}
	s.audit = openAudit(filepath.Join(c.DataDir, "audit.log"), s.logger)
	s.closeLast("audit log", s.audit.close)

	// Every port is taken before gossip tells anybody of it.
	raftListener, err := s.listen("raft", c.RaftPort)
	if err != nil {
		return nil, err
	}
	grpcListener, err := s.listen("gRPC", c.GRPCPort)
	if err != nil {
		return nil, err
	}
	httpListener, err := s.listen("HTTP", c.HTTPPort)
	if err != nil {
		return nil, err
	}
	s.httpAddr = httpListener.Addr()

	// Gossip comes before the log, whose peers are found by it.
	s.group, err = member.Join(s.stopping, member.Config{
		Name: c.Name, Role: trust.RoleCoordinator, Bind: netip.AddrPortFrom(c.Advertise, c.GossipPort),
		Seeds: c.Join, Known: s.recall(), Key: c.Key, Credentials: c.Credentials, Logger: s.logger,
		Meta: member.Meta{
			GRPC: grpcListener.Addr().String(), HTTP: httpListener.Addr().String(), Raft: raftListener.Addr().String(),
			Version: c.Version, Events: replog.Events,
		},
	})
	if err != nil {
		return nil, err
	}
	s.closeLast("gossip", s.group.Close)
	s.conns = newConns(c.Credentials, s.group)
	s.closeLast("connections", s.conns.close)

	// The log tells the scheduler of changes, and the scheduler writes to the
	// log: what a snapshot tells before there is a scheduler is read when it
	// begins to lead.
	var tell atomic.Pointer[scheduler.Scheduler]
	var tellAddresses atomic.Pointer[addresses.Keeper]
	s.log, err = replog.Open(replog.Config{
		Name: c.Name, Keep: c.Keep, Timing: c.RaftTiming, Full: s.diskFull, Failed: s.fail,
		Changed: func(r migrate.Record, outstanding []migrate.Effect) {
			if sched := tell.Load(); sched != nil {
				sched.Changed(r, outstanding)
			}
		},
		Told: s.audit.noted(),
		Turned: func(index uint64, r migrate.Record) {
			s.audit.turned(index, r)
			if sched := tell.Load(); sched != nil {
				if _, err := sched.Leading(); err == nil {
					s.metrics.Turned(r)
				}
			}
		},
		AddressesChanged: func() {
			if keeper := tellAddresses.Load(); keeper != nil {
				keeper.Changed()
			}
		},
	}, replog.Place{
		Dir: filepath.Join(c.DataDir, "raft"), Listener: raftListener, Credentials: c.Credentials, Logger: s.logger,
		Address: func(name string) (string, bool) {
			m, ok := s.group.Member(trust.RoleCoordinator, name)
			return m.Meta.Raft, ok
		},
	})
	if err != nil {
		return nil, err
	}
	s.closeLast("log", s.log.Close)
	s.tokens = tokens.New(s.log)
	s.settings, s.metrics = settings.New(s.log), metrics.New(s.moment)
	s.conns.rejoining = s.rejoining
	s.hooks = hooks.New(hooks.Config{Log: s.log, Settings: s.settings, Agents: s.conns, Address: s.addressOf, Ended: s.metrics.Delivered, Logger: s.logger})
	s.scheduler = scheduler.New(s.log, s.conns, plan.Rules{Settings: s.settings}, s.hooks, c.Timing, s.hold, s.logger)
	s.router = hooks.NewRouter(s.hooks, s.log)
	s.scheduler.UseRouter(s.router)
	s.scheduler.UseArming(s.allKnowEvents)
	tell.Store(s.scheduler)
	s.addresses = addresses.New(s.log, s.conns, s.group.Members, s.logger)
	tellAddresses.Store(s.addresses)
	s.guests = guests.New(s.log, s.conns, s.group.Members, s.logger)
	s.fleet = &fleet.Fleet{Agents: s.conns, Members: s.group.Members, Unsettled: s.log.Unsettled, Settings: s.settings, MinTimeout: s.config.MinQueryTimeout}
	s.listed = s.fleet.Shared(s.scheduler.AwaitFreezes)
	s.planner = &plan.Planner{Scheduler: s.scheduler, Fleet: s.fleet, Introduced: s.conns.introduced, Rejoining: s.rejoining, Room: s.needRoom}
	s.drains = drain.New(s.log, s.planner, s.logger)
	s.monitor = load.NewMonitor(s.fleet.Load, func() time.Duration { return s.balancer.Settings().Interval })
	s.balancer = &balance.Keeper{Log: s.log, Planner: s.planner, Monitor: s.monitor, Logger: s.logger}
	s.enroller = s.newEnrollment()

	s.serveGRPC(grpcListener)
	if err := s.serveHTTP(httpListener); err != nil {
		return nil, err
	}
	s.running.Go(func() { s.enroller.FollowRevocations(s.stopping) })
	s.running.Go(func() { s.remember(s.stopping) })
	s.running.Go(func() { s.found(s.stopping) })
	s.running.Go(func() { s.log.Lead(s.stopping, s.lead) })
	return s, nil
}

// lead is what this server does while it leads.
func (s *Server) lead(ctx context.Context, term uint64) {
	awaitHooks := s.hooks.Lead(ctx)
	defer awaitHooks()
	var wg sync.WaitGroup
	wg.Go(func() { s.addServers(ctx) })
	wg.Go(func() { s.recordMembers(ctx) })
	wg.Go(func() { s.logAlarms(ctx) })
	wg.Go(func() { s.addresses.Lead(ctx) })
	wg.Go(func() { s.router.Lead(ctx) })
	wg.Go(func() { s.guests.Lead(ctx) })
	wg.Go(func() { s.drains.Lead(ctx) })
	wg.Go(func() { s.monitor.Lead(ctx) })
	wg.Go(func() { s.balancer.Lead(ctx) })
	s.scheduler.Lead(ctx, term)
	wg.Wait()
}

// listen takes a port. Whoever serves it closes it; to close it once more is
// no error, and if nobody comes to serve it, it is closed all the same.
func (s *Server) listen(what string, port uint16) (net.Listener, error) {
	l, err := net.Listen("tcp", net.JoinHostPort(s.config.Advertise.String(), strconv.Itoa(int(port))))
	if err != nil {
		return nil, fmt.Errorf("listening for %s: %w", what, err)
	}
	s.closeLast(what, func() error {
		if err := l.Close(); !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	})
	return l, nil
}

// gate lets those in who prove who they are.
func (s *Server) gate(what string, l net.Listener, config *tls.Config) net.Listener {
	gate := s.config.Credentials.NewGate(l, config, logline.Refused(s.logger, what))
	s.closeLast(what, gate.Close)
	return gate
}

// closeLast notes a step of Close; the last one noted is done first.
func (s *Server) closeLast(what string, do func() error) {
	s.closing.Push(what, do)
}

// Shutdown goes as politely as ctx allows: requests are no longer taken, the
// leadership is handed over so that nobody has to wait for an election, and
// the others are told that this server was not lost.
func (s *Server) Shutdown(ctx context.Context) error {
	s.stop()
	// What the others are not told they find out by themselves, only later.
	if err := errors.Join(s.http.Shutdown(ctx), s.log.TransferLeadership()); err != nil {
		s.logger.Warn("graceful shutdown failed", logline.KeyError, err)
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		s.grpc.GracefulStop()
	}()
	select {
	case <-stopped:
	case <-ctx.Done():
	}
	if err := s.group.Leave(ctx); err != nil {
		s.logger.Warn("graceful shutdown failed", logline.KeyError, err)
	}
	err := s.Close()
	<-stopped // Close has made an end of it
	return err
}

// Close ends the server without a word to anybody, as a crash would.
func (s *Server) Close() error {
	s.stop()
	err := s.closing.Close()
	s.running.Wait()
	return err
}

// Failed receives an error when the server can no longer serve, for reasons of
// its own: it is to be shut down then.
func (s *Server) Failed() <-chan error { return s.failed }

// fail makes Failed receive; the first error is enough.
func (s *Server) fail(err error) {
	select {
	case s.failed <- err:
	default:
	}
}

// HTTPAddress is where the HTTP API is served.
func (s *Server) HTTPAddress() string { return s.httpAddr.String() }

// GossipAddress is what others may join.
func (s *Server) GossipAddress() string { return s.group.Address().String() }
