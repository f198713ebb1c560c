// Package rpc implements the gRPC services that coordinators call. It decodes and validates requests, and leaves
// the work to packages session, network and inventory. Authentication is the listener's job.
package rpc

import (
	"cmp"
	"context"
	"net/netip"
	"os"
	"runtime"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/inventory"
	"github.com/pagurus-project/pagurus/agent/internal/network"
	"github.com/pagurus-project/pagurus/agent/internal/session"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/checkpoint"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/resource"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// Service implements [migratev1.AgentServer].
type Service struct {
	migratev1.UnimplementedAgentServer
	Sessions  *session.Table
	Inventory *inventory.Host
	Guests    network.Guests
	Network   *network.Host // nil in a simulation

	Advertise    netip.Addr
	Capabilities migrate.Capabilities
	HooksDir     string
	Version      string
	FastPath     bool
}

func attemptOf(ref *migratev1.Ref) session.Attempt {
	return session.Attempt{Migration: ref.GetMigration(), Epoch: ref.GetEpoch()}
}

// Inspect runs the source's preflight.
func (s *Service) Inspect(ctx context.Context, req *migratev1.InspectRequest) (*migratev1.InspectResponse, error) {
	return s.inspect(ctx, req, engine.StorageLink{CanRelay: req.GetCanRelay()})
}

func (s *Service) inspect(ctx context.Context, req *migratev1.InspectRequest, link engine.StorageLink) (*migratev1.InspectResponse, error) {
	options, err1 := convert.ParseOptions(req.GetOptions())
	service, err2 := convert.Parse(req.GetServiceAddresses(), netip.ParsePrefix)
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	in, err := s.Sessions.Inspect(ctx, attemptOf(req.GetRef()), engine.SourceConfig{PID: int(req.GetPid()), Addresses: service, Options: options, Storage: link})
	if err != nil {
		return nil, err
	}
	resp := &migratev1.InspectResponse{
		Tree: convert.Each(in.Tree, convert.Process), Blockers: convert.Findings(in.Blockers), Warnings: convert.Findings(in.Warnings),
		CanAwaitFreeze: true, CanArm: s.FastPath, Cpus: uint32(runtime.NumCPU()), NeedsRelay: in.NeedsRelay, StoragePlan: in.StoragePlan,
	}
	checkOnly := req.GetRef().GetMigration() == ""
	if checkOnly {
		resp.Objects, resp.Storage = convert.Each(in.Objects, convert.Object), convert.Each(in.Storage, convert.DataPlace)
	}
	if in.Inventory == nil {
		return resp, nil
	}
	if checkOnly {
		// The agent counts as part of the tree, because it duplicates the sockets of processes that it inspects.
		pids := append(convert.Each(in.Tree, func(p migrate.Process) int { return p.PID }), os.Getpid())
		served, ambiguous, err := resource.WildcardAddresses(in.Inventory.HostView(), service, pids)
		if err != nil {
			return nil, convert.Status(codes.Internal, err)
		}
		resp.ServedAddresses, resp.AmbiguousAddresses = convert.Each(served, netip.Prefix.String), convert.Each(ambiguous, netip.Prefix.String)
	}
	resp.Network, resp.Addresses = network.Use(in.Inventory.HostView()), convert.Each(in.Inventory.Addresses, netip.Prefix.String)
	resp.Inventory, err = in.Inventory.Encode()
	resp.InventoryAgeNs = max(time.Now().UnixNano()-in.Inventory.Clocks.Realtime, 0)
	return resp, convert.Status(codes.Internal, err)
}

// Reserve runs the destination's preflight, and creates the skeleton.
func (s *Service) Reserve(ctx context.Context, req *migratev1.ReserveRequest) (_ *migratev1.ReserveResponse, err error) {
	a := session.ReserveRequest{
		Attempt: attemptOf(req.GetRef()), Source: req.GetSourceHost(), Token: req.GetToken(), CheckOnly: req.GetCheckOnly(),
		InventoryRead: time.Now().Add(-time.Duration(max(req.GetInventoryAgeNs(), 0))),
	}
	if a.Options, err = convert.ParseOptions(req.GetOptions()); err != nil {
		return nil, err
	}
	if a.Inventory, err = image.Decode(req.GetInventory(), nil); err != nil {
		return nil, convert.Unreadable(err)
	}
	r, err := s.Sessions.Reserve(ctx, a)
	return &migratev1.ReserveResponse{
		Blockers: convert.Findings(r.Blockers), Warnings: convert.Findings(r.Warnings), PageAddress: r.PageAddress, Pid: int32(r.PID), Cpus: uint32(runtime.NumCPU()),
		CanArm: s.FastPath,
	}, err
}

// Start begins a migration away from this host. Without a page address, it only answers whether it has begun.
func (s *Service) Start(ctx context.Context, req *migratev1.StartRequest) (_ *migratev1.StartResponse, err error) {
	d := session.StartRequest{
		Attempt: attemptOf(req.GetRef()), PID: int(req.GetPid()), Destination: req.GetDestinationHost(),
		PageAddress: req.GetPageAddress(), Token: req.GetToken(), AwaitFreeze: req.GetAwaitFreeze(), StoragePlan: req.GetStoragePlan(),
	}
	if d.PageAddress == "" {
		return &migratev1.StartResponse{}, s.Sessions.Known(d.Attempt)
	}
	if err := d.Validate(); err != nil {
		return nil, err
	}
	if d.Options, err = convert.ParseOptions(req.GetOptions()); err != nil {
		return nil, err
	}
	if err := (trust.Identity{Role: trust.RoleAgent, Name: d.Destination}).Validate(); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "destination: %v", err)
	}
	if d.PID < 2 {
		return nil, status.Errorf(codes.InvalidArgument, "PID %d cannot be moved", d.PID)
	}
	if d.Addresses, err = convert.Parse(req.GetAddresses(), netip.ParsePrefix); err != nil {
		return nil, err
	}
	return &migratev1.StartResponse{}, s.Sessions.Start(ctx, d)
}

// Freeze lets a source that waits freeze the process, and arms either side. Before that, it may be asked to open a detour.
func (s *Service) Freeze(_ context.Context, req *migratev1.FreezeRequest) (*migratev1.FreezeResponse, error) {
	if req.GetDetour() {
		return &migratev1.FreezeResponse{Detour: true}, s.Sessions.OpenDetour(attemptOf(req.GetRef()))
	}
	return &migratev1.FreezeResponse{}, s.Sessions.AllowFreeze(attemptOf(req.GetRef()), req.GetArmed(), req.GetAddressesIndex())
}

// Decide carries out a decision and returns the outcome.
func (s *Service) Decide(ctx context.Context, req *migratev1.DecideRequest) (*migratev1.DecideResponse, error) {
	decision, err := convert.ParseDecision(req.GetDecision())
	if err != nil || decision == migrate.DecisionNone {
		return nil, status.Errorf(codes.InvalidArgument, "invalid decision %v", req.GetDecision())
	}
	d := session.Decision{
		Attempt: attemptOf(req.GetRef()), Decision: decision, Reason: req.GetReason(), AddressesIndex: req.GetAddressesIndex(),
		AwaitMemory: req.GetAwaitMemory(), SourceLost: req.GetSourceLost(),
	}
	if req.GetRevoke() {
		revoked, promised, err := s.Sessions.Revoke(ctx, d)
		return &migratev1.DecideResponse{Revoked: revoked, Promised: promised}, err
	}
	r, err := s.Sessions.Decide(ctx, d)
	return &migratev1.DecideResponse{
		Outcome: convert.Outcome(r.Outcome), Detail: r.Reason, DowntimeMs: r.DowntimeMS, PhasesMs: r.PhasesMS, Lost: r.Lost, PostCopy: convert.PostCopy(r.PostCopy),
	}, err
}

// Dispose kills the source's frozen copy.
func (s *Service) Dispose(ctx context.Context, req *migratev1.DisposeRequest) (*migratev1.DisposeResponse, error) {
	r, err := s.Sessions.Dispose(ctx, attemptOf(req.GetRef()), req.GetAddressesIndex(), req.GetPostCopyOver())
	return &migratev1.DisposeResponse{Lost: r.Lost, PostCopy: convert.PostCopy(r.PostCopy)}, err
}

// Forget removes a finished session.
func (s *Service) Forget(_ context.Context, req *migratev1.ForgetRequest) (*migratev1.ForgetResponse, error) {
	return &migratev1.ForgetResponse{}, s.Sessions.Forget(attemptOf(req.GetRef()))
}

// Talk serves a checkpoint or restore for a client, through a coordinator.
func (s *Service) Talk(stream migratev1.Agent_TalkServer) error {
	if err := stream.SendHeader(nil); err != nil { // the coordinator waits for it
		return err
	}
	talk := checkpoint.NewTalk(migratev1.TalkAtAgent(stream))
	var order checkpoint.Order
	if err := talk.HearJSON(checkpoint.WordOrder, &order); err != nil {
		return status.Errorf(codes.InvalidArgument, "reading the request: %v", err)
	}
	report, err := s.Sessions.Standalone(stream.Context(), talk, order)
	if err != nil {
		return err
	}
	return talk.SayJSON(checkpoint.WordReport, report)
}
