package enrollment

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// maxForwarded bounds the requests in flight to the leader. They share a connection with migration reports.
const maxForwarded = 8

// Config connects a Service to its coordinator.
type Config struct {
	Credentials   *trust.Credentials
	Authority     *trust.Authority // nil unless this coordinator is an issuer
	JoinAddress   netip.AddrPort   // port 0: there is no token port
	GossipKey     []byte
	Log           *replog.Log
	Group         *member.Group
	Logger, Audit *slog.Logger

	// Leading fails unless this coordinator leads and has applied all earlier entries.
	Leading func() (context.Context, error)
	// Dial returns a shared connection to a daemon.
	Dial func(trust.Identity) (*grpc.ClientConn, error)
	// Caller returns the peer of a gRPC call.
	Caller func(context.Context) (trust.Identity, error)
	// Disconnect closes outgoing connections to daemons that are no longer members.
	Disconnect func()
}

// A Service is one coordinator's part in enrollment.
type Service struct {
	migratev1.UnimplementedEnrollmentServer
	config    Config
	forwarded chan struct{}
	expiries  sync.Map // agent name to expiry time

	mu          sync.Mutex // serializes the leader's updates of the tables
	tokens      settings.Table[token]
	hosts       settings.Table[host]
	revocations settings.Table[revocation]
}

// New returns a service. The caller runs FollowRevocations.
func New(c Config) *Service {
	return &Service{
		config: c, forwarded: make(chan struct{}, maxForwarded),
		tokens:      settings.NewTable[token](c.Log, "join-token"),
		hosts:       settings.NewTable[host](c.Log, "enrolled-host"),
		revocations: settings.NewTable[revocation](c.Log, "revocation"),
	}
}

func refuse(format string, args ...any) error {
	return status.Errorf(codes.PermissionDenied, format, args...)
}

func (s *Service) coordinator(name string) (migratev1.EnrollmentClient, error) {
	conn, err := s.config.Dial(trust.Identity{Role: trust.RoleCoordinator, Name: name})
	return migratev1.NewEnrollmentClient(conn), err
}

func (s *Service) requireCoordinator(ctx context.Context) error {
	if caller, _ := s.config.Caller(ctx); caller.Role != trust.RoleCoordinator {
		return refuse("only coordinators may make this call")
	}
	return nil
}

// onLeader handles a request if this coordinator leads, and otherwise forwards it once.
func onLeader[Req, Resp any](ctx context.Context, s *Service, req Req,
	handle func(context.Context, Req) (*Resp, error),
	forward func(migratev1.EnrollmentClient, context.Context, Req, ...grpc.CallOption) (*Resp, error),
) (*Resp, error) {
	if leading, err := s.config.Leading(); err == nil {
		// A client that disconnects must not end the handler while its write is undecided.
		return handle(leading, req)
	}
	leader, _ := s.config.Log.Leader()
	if leader == "" || s.requireCoordinator(ctx) == nil {
		return nil, status.Error(codes.Unavailable, "the cluster currently has no leader")
	}
	select {
	case s.forwarded <- struct{}{}:
		defer func() { <-s.forwarded }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	client, err := s.coordinator(leader)
	if err != nil {
		return nil, err
	}
	return forward(client, ctx, req)
}
