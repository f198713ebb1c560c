package rpc

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/hook"
	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/inventory"
	"github.com/pagurus-project/pagurus/agent/internal/network"
	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Describe returns the host's properties.
func (s *Service) Describe(_ context.Context, req *migratev1.DescribeRequest) (*migratev1.DescribeResponse, error) {
	resp, err := inventory.Describe()
	if err != nil {
		return nil, convert.Status(codes.Internal, err)
	}
	resp.Host, resp.AgentVersion, resp.Migrations = s.Sessions.Host, s.Version, uint32(s.Sessions.Active())
	if s.Network != nil { // tells the coordinator that paths can be probed
		resp.PageAddress = s.Sessions.PageAddress
	}
	if c := s.Capabilities; req.GetCapabilities() {
		resp.Capabilities = &migratev1.Capabilities{CpuVendor: c.CPUVendor, CpuFeatures: c.CPUFeatures, DirtyTracker: c.DirtyTracker, Lacks: c.Lacks, Users: c.Users}
	}
	return resp, nil
}

// ListProcesses lists the candidates for migration, and answers a drain's survey.
func (s *Service) ListProcesses(ctx context.Context, req *migratev1.ListProcessesRequest) (*migratev1.ListProcessesResponse, error) {
	list, err := s.Inventory.Processes(ctx)
	resp := &migratev1.ListProcessesResponse{Processes: convert.Each(list, convert.Process)}
	if err == nil && req.GetSurvey() != nil {
		resp.Survey, err = s.Inventory.Survey(ctx, req.GetSurvey(), list)
	}
	return resp, convert.Status(codes.Internal, err)
}

// MeasureLoad samples the host and its processes.
func (s *Service) MeasureLoad(ctx context.Context, req *migratev1.MeasureLoadRequest) (*migratev1.MeasureLoadResponse, error) {
	window := req.GetWindow().AsDuration()
	if window <= 0 || window > time.Minute {
		return nil, status.Errorf(codes.InvalidArgument, "measurement window %v must be greater than 0 and at most one minute", window)
	}
	resp, err := s.Inventory.MeasureLoad(ctx, window)
	return resp, convert.Status(codes.Internal, err)
}

// RunHook runs one of the host's hook programs.
func (s *Service) RunHook(ctx context.Context, req *migratev1.RunHookRequest) (*migratev1.RunHookResponse, error) {
	began := time.Now()
	err := hook.Run(ctx, s.HooksDir, req.GetProgram(), migrate.Point(req.GetPoint()), req.GetCall())
	s.Sessions.Log.Info("hook", logline.KeyMigration, req.GetMigration(), "program", req.GetProgram(), "point", req.GetPoint(), "took", time.Since(began), logline.KeyError, err)
	if veto, ok := errors.AsType[*hook.Veto](err); ok {
		return &migratev1.RunHookResponse{Vetoed: true, Reason: veto.Reason}, nil
	}
	return &migratev1.RunHookResponse{}, convert.Status(codes.FailedPrecondition, err)
}

// CheckAddress fails if the host cannot take a new service address.
func (s *Service) CheckAddress(_ context.Context, req *migratev1.CheckAddressRequest) (*migratev1.CheckAddressResponse, error) {
	p, err := netip.ParsePrefix(req.GetPrefix())
	if err != nil {
		return nil, convert.Unreadable(err)
	}
	unfit, err := s.Sessions.Addresses.Prepare(p)
	if err == nil && unfit != "" {
		return nil, status.Error(codes.FailedPrecondition, unfit)
	}
	return &migratev1.CheckAddressResponse{}, convert.Status(codes.Unavailable, err)
}

// SetAddresses applies the list of the host's service addresses.
func (s *Service) SetAddresses(ctx context.Context, req *migratev1.SetAddressesRequest) (*migratev1.SetAddressesResponse, error) {
	prefixes, err1 := convert.Parse(req.GetPrefixes(), netip.ParsePrefix)
	moving, err2 := convert.Parse(req.GetMoving(), netip.ParsePrefix)
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	failed, err := s.Sessions.Addresses.Set(ctx, network.List{Index: req.GetIndex(), Prefixes: prefixes, Moving: moving}, s.Sessions.AddressesIndex)
	resp := &migratev1.SetAddressesResponse{}
	for a, err := range failed {
		resp.Failures = append(resp.Failures, &migratev1.AddressFailure{Address: a.String(), Reason: err.Error()})
	}
	return resp, err
}

// ListGuests lists the connections and streams that this host forwards, and the connections that are forwarded to it.
func (s *Service) ListGuests(context.Context, *migratev1.ListGuestsRequest) (*migratev1.ListGuestsResponse, error) {
	forwarded, err1 := s.Guests.PassedOn()
	here, err2 := s.Guests.Here()
	own, err3 := s.Guests.Addresses(s.Advertise.Unmap())
	resp := &migratev1.ListGuestsResponse{Guests: convert.Connections(here), Addresses: convert.Each(own, netip.Addr.String)}
	for _, f := range forwarded {
		resp.Passed = append(resp.Passed, &migratev1.Passed{Migration: f.Migration, Connections: convert.Connections(f.Connections), To: convert.Each(f.To, netip.Addr.String)})
	}
	for _, r := range s.Sessions.Relays.List() {
		resp.Relayed = append(resp.Relayed, &migratev1.Relayed{Migration: r.Migration, To: r.To, Streams: 1})
	}
	return resp, convert.Status(codes.Unavailable, cmp.Or(err1, err2, err3))
}

// PassOn redirects or ends the forwarding of connections.
func (s *Service) PassOn(_ context.Context, req *migratev1.PassOnRequest) (*migratev1.PassOnResponse, error) {
	connections, err1 := convert.ParseConnections[network.Connection](req.GetConnections())
	to, err2 := convert.Parse(req.GetAddresses(), netip.ParseAddr)
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	switch err := s.Guests.PassOn(connections, to); {
	case err != nil:
		return nil, convert.Status(codes.Unavailable, err)
	case len(to) == 0:
		s.Sessions.Log.Info("stopped forwarding connections", "connections", len(connections))
	default:
		s.Sessions.Log.Info("forwarding connections to another host", "connections", len(connections), logline.KeyAddress, to[0].String())
	}
	return &migratev1.PassOnResponse{}, nil
}

// NetworkService implements [migratev1.NetworkServer].
type NetworkService struct {
	migratev1.UnimplementedNetworkServer
	Host *network.Host
}

// ProbePath tests the paths from this host to a destination.
func (s NetworkService) ProbePath(ctx context.Context, req *migratev1.ProbePathRequest) (*migratev1.ProbePathResponse, error) {
	pages, err1 := netip.ParseAddrPort(req.GetPageAddress())
	flows, err2 := convert.ParseConnections[hostnet.Flow](req.GetUse().GetForwarded())
	if err := cmp.Or(convert.Unreadable(err1), err2); err != nil {
		return nil, err
	}
	addresses, err := hostnet.LocalAddresses()
	if err != nil {
		return nil, convert.Status(codes.Unavailable, err)
	}
	own, foreign := addresses.Split(flows)
	resp := &migratev1.ProbePathResponse{Foreign: convert.Connections(foreign)}
	if req.GetOnlyIfOwner() {
		if flows = own; len(own) == 0 || req.GetDestinationHost() == s.Host.Host {
			return resp, nil
		}
	}
	blockers, warnings, err := s.Host.ProbePath(ctx, req, pages, flows)
	resp.Blockers, resp.Warnings = convert.Findings(blockers), convert.Findings(warnings)
	return resp, convert.Status(codes.Unavailable, err)
}
