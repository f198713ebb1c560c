package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"google.golang.org/grpc"

	"github.com/pagurus-project/pagurus/agent/internal/inventory"
	"github.com/pagurus-project/pagurus/agent/internal/journal"
	"github.com/pagurus-project/pagurus/agent/internal/network"
	"github.com/pagurus-project/pagurus/agent/internal/rpc"
	"github.com/pagurus-project/pagurus/agent/internal/session"
	"github.com/pagurus-project/pagurus/agent/internal/transport"
	"github.com/pagurus-project/pagurus/agent/internal/uplink"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/cluster/member"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// maxCalls bounds the concurrent calls on one connection of a coordinator.
const maxCalls = 1024

// Start creates an agent on this host, recovers the sessions of its predecessor, and returns once it accepts commands.
func Start(c Config) (*Agent, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	if c.Source == nil || c.Target == nil || c.Addresses == nil {
		return nil, errors.New("the source engine, target engine and address manager are required")
	}
	a := newAgent(c)
	if err := a.start(); err != nil {
		return nil, errors.Join(err, a.Close())
	}
	return a, nil
}

func (a *Agent) start() error {
	c, d := &a.config, a.daemon
	for _, credentials := range []*trust.Credentials{c.Credentials, c.Operator} {
		if credentials != nil {
			credentials.OnChange(logline.Certificate(d.Log))
		}
	}
	// The journal comes first: its lock proves that no other agent works on the same processes.
	j, unlock, err := journal.Open(c.StateDir)
	if err != nil {
		return err
	}
	d.Closers.Push("journal", unlock)
	recovered, err := a.open(j)
	if err != nil {
		return err
	}

	// The ports are bound before gossip advertises them.
	commands, err1 := a.listen("gRPC", c.GRPCPort)
	pages, err2 := a.listen("pages", c.PagePort)
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	a.group, err = member.Join(d.Alive, member.Config{
		Name: c.Host, Role: trust.RoleAgent, Bind: netip.AddrPortFrom(c.Advertise, c.GossipPort),
		Seeds: c.Join, Known: uplink.SavedSeeds(c.SeedsFile), Key: c.Key, Credentials: c.Credentials, Logger: d.Log,
		Meta: member.Meta{GRPC: commands.Addr().String(), Version: c.Version},
	})
	if err != nil {
		return err
	}
	d.Closers.Push("gossip", a.group.Close)
	a.uplink = uplink.Start(d, a.group, uplink.Config{Credentials: c.Credentials, Renew: c.Renew, SeedsFile: c.SeedsFile})

	if !a.addresses.Confirmed() {
		d.Log.Info("no service address is configured until a coordinator confirms that this host owns it; see migratectl address wait")
	}
	deps := session.Dependencies{
		Ask: a.uplink.Ask, Dial: transport.Dialer{Credentials: c.Credentials, Timeout: d.Timing.Greeting}.Dial, PageAddress: pages.Addr().String(),
		QuickCheck:      func(pid int, busy string) (Inspection, bool) { return inventory.QuickCheck(c.Host, pid, busy) },
		SetFencedCopies: a.group.SetFencedCopies,
	}
	if _, real := c.Guests.(network.HostGuests); real {
		a.service.Network = &network.Host{Daemon: d, Group: a.group, Advertise: c.Advertise, PageAddress: deps.PageAddress, Dial: deps.Dial}
		a.service.Network.Maintain()
		deps.Detours = a.service.Network
	}
	if err := a.sessions.Resume(deps, a.addresses); err != nil {
		return err
	}
	transport.Serve(d, pages, c.Credentials, a.Greet)
	a.serveCommands(commands)
	d.Tasks.Go(func() { a.service.Inventory.Workloads.WatchPods(d.Alive, d.Log) })
	if err := a.uplink.ServeSockets(c.Sockets, cmp.Or(c.Operator, c.Credentials)); err != nil {
		return err
	}
	d.Log.Info("serving", logline.KeyAddress, commands.Addr().String(), "pages", deps.PageAddress, "recovered", recovered)
	return nil
}

// listen binds a port at this host's address.
func (a *Agent) listen(what string, port uint16) (net.Listener, error) {
	l, err := net.Listen("tcp", netip.AddrPortFrom(a.config.Advertise, port).String())
	if err != nil {
		return nil, fmt.Errorf("listening for %s: %w", what, err)
	}
	a.daemon.Closers.Push(what+" listener", func() error {
		if err := l.Close(); !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	})
	return l, nil
}

// serveCommands serves gRPC to coordinators.
func (a *Agent) serveCommands(l net.Listener) {
	d, credentials := a.daemon, a.config.Credentials
	gate := credentials.NewGate(l, migratev1.ServerTLS(credentials.Server(trust.AllowRoles(trust.RoleCoordinator))), logline.Refused(d.Log, "gRPC"))
	d.Closers.Push("gRPC gate", gate.Close)
	server := migratev1.NewServer(maxCalls,
		grpc.MaxRecvMsgSize(migratev1.MaxMessageBytes),
		grpc.WaitForHandlers(true), // none acts after Close
		grpc.UnaryInterceptor(func(ctx context.Context, req any, call *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			if call.FullMethod == migratev1.Agent_Reserve_FullMethodName || call.FullMethod == migratev1.Agent_Start_FullMethodName {
				a.uplink.PreferCaller(ctx)
			}
			return handle(ctx, req)
		}),
	)
	migratev1.RegisterAgentServer(server, a.service)
	if a.service.Network != nil {
		migratev1.RegisterNetworkServer(server, rpc.NetworkService{Host: a.service.Network})
	}
	migratev1.RegisterStorageServer(server, rpc.StorageService{Agent: a.service, Answer: a.service.Inventory.Workloads.QueryStorage})
	migratev1.RegisterPodsServer(server, rpc.PodService{Operate: a.service.Inventory.Workloads.OperatePod})
	a.group.Register(server)
	d.Closers.Push("gRPC", func() error { server.Stop(); return nil })
	d.Tasks.Go(func() {
		if err := server.Serve(gate); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			d.Log.Error("gRPC server failed", logline.KeyError, err)
		}
	})
}

// GRPCAddress is where the agent accepts commands.
func (a *Agent) GRPCAddress() string {
	m, _ := a.group.Member(trust.RoleAgent, a.config.Host)
	return m.Meta.GRPC
}

// GossipAddress is where other members can join.
func (a *Agent) GossipAddress() string { return a.group.Address().String() }
