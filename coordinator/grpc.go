package coordinator

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/internal/quota"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// serveGRPC answers agents, and other coordinators that pass their calls on.
func (s *Server) serveGRPC(l net.Listener) {
	allow := trust.AllowRoles(trust.RoleAgent, trust.RoleCoordinator)
	l = s.gate("gRPC", l, migratev1.ServerTLS(s.config.Credentials.Server(allow)))
	s.grpc = migratev1.NewServer(maxStreams, grpc.InTapHandle(limitCalls()), grpc.ForceServerCodecV2(migratev1.Counting(migratev1.MaxReportParts)),
		grpc.ChainUnaryInterceptor(limitHandlers(), s.auditRefusals))
	migratev1.RegisterCoordinatorServer(s.grpc, agentCalls{server: s})
	migratev1.RegisterEnrollmentServer(s.grpc, s.enroller)
	s.group.Register(s.grpc)
	s.closeLast("gRPC", func() error { s.grpc.Stop(); return nil })
	s.running.Go(func() {
		if err := s.grpc.Serve(l); err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			s.fail(fmt.Errorf("serving gRPC: %w", err))
		}
	})
}

// maxAgentCalls is how many calls an agent may have under way, by all its connections. Each can hold a message of 4 MiB.
const maxAgentCalls = 128

// maxStreams is how many of them one connection may have, and answers that it has not read. More wait at the caller.
const maxStreams = 64

// maxPassed is how many calls of one agent are passed on at a time: all share one connection. Beyond that it asks the next server.
const maxPassed = maxStreams / 4

// limitCalls refuses more before anything of them is read. Agents repeat their calls.
func limitCalls() tap.ServerInHandle {
	calls := quota.Counter{Limit: maxAgentCalls}
	return func(ctx context.Context, _ *tap.Info) (context.Context, error) {
		caller, err := callerOf(ctx)
		if err != nil || caller.Role != trust.RoleAgent {
			return ctx, err
		}
		if !calls.Acquire(caller.Name) {
			return ctx, errTooManyCalls(caller)
		}
		context.AfterFunc(ctx, func() { calls.Release(caller.Name) })
		return ctx, nil
	}
}

// limitHandlers counts them once more, until they have been handled: one that its caller has cancelled may still wait for the log.
func limitHandlers() grpc.UnaryServerInterceptor {
	handlers := quota.Counter{Limit: maxAgentCalls}
	return func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		if caller, _ := callerOf(ctx); caller.Role == trust.RoleAgent {
			if !handlers.Acquire(caller.Name) {
				return nil, errTooManyCalls(caller)
			}
			defer handlers.Release(caller.Name)
		}
		return handle(ctx, req)
	}
}

func errTooManyCalls(caller trust.Identity) error {
	return status.Errorf(codes.ResourceExhausted, "%s has reached the limit of %d concurrent calls", caller, maxAgentCalls)
}

// auditRefusals notes calls about others' migrations. What comes of the others is noted as a decision.
func (s *Server) auditRefusals(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	resp, err := handle(ctx, req)
	if status.Code(err) == codes.PermissionDenied {
		caller, _ := callerOf(ctx)
		s.audit.Info("request", "who", caller.String(), "what", info.FullMethod, "status", http.StatusForbidden, logline.KeyReason, scheduler.Message(err))
	}
	return resp, err
}

// agentCalls is the service that agents call.
type agentCalls struct {
	migratev1.UnimplementedCoordinatorServer
	server *Server
}

var _ migratev1.CoordinatorServer = agentCalls{}

func (a agentCalls) Report(ctx context.Context, req *migratev1.ReportRequest) (*migratev1.ReportResponse, error) {
	return pass(ctx, a.server, req, a.server.scheduler.Report, migratev1.CoordinatorClient.Report)
}

func (a agentCalls) Decision(ctx context.Context, req *migratev1.DecisionRequest) (*migratev1.DecisionResponse, error) {
	return pass(ctx, a.server, req, a.server.scheduler.Decision, migratev1.CoordinatorClient.Decision)
}

// pass answers a call if this server leads, and otherwise passes it on, once:
// a call that was passed on already is not passed on again, so that two servers
// that take each other for the leader do not keep it between them. There is no
// waiting for a leader here, since agents repeat their calls.
func pass[Req interface{ GetHost() string }, Resp any](ctx context.Context, s *Server, req Req,
	here func(context.Context, Req) (Resp, error),
	there func(migratev1.CoordinatorClient, context.Context, Req, ...grpc.CallOption) (Resp, error),
) (Resp, error) {
	var none Resp
	caller, err := callerOf(ctx)
	if err != nil {
		return none, err
	}
	// The coordinator that passes a call on has checked who made it.
	if caller.Role == trust.RoleAgent && caller.Name != req.GetHost() {
		return none, status.Errorf(codes.PermissionDenied, "%s cannot act on behalf of %.100q", caller, req.GetHost())
	}
	if _, err := s.scheduler.Leading(); err == nil {
		return here(ctx, req)
	}
	leader, _ := s.log.Leader()
	if leader == "" || leader == s.config.Name || caller.Role == trust.RoleCoordinator {
		return none, status.Error(codes.Unavailable, "the cluster currently has no leader")
	}
	if !s.passing.Acquire(caller.Name) {
		return none, status.Errorf(codes.Unavailable, "limit of %d forwarded calls reached for %s", maxPassed, caller)
	}
	defer s.passing.Release(caller.Name)
	client, err := s.conns.Coordinator(leader)
	if err != nil {
		return none, status.Error(codes.Unavailable, status.Convert(err).Message())
	}
	return there(client, ctx, req)
}

// callerOf is the identity that the other end of a call has proved.
func callerOf(ctx context.Context) (trust.Identity, error) {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
			return trust.Peer(info.State)
		}
	}
	return trust.Identity{}, status.Error(codes.Unauthenticated, "no certificate")
}
