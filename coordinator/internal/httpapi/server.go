package httpapi

import (
	"log/slog"
	"net/http"

	"google.golang.org/grpc"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/addresses"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/balance"
	"github.com/pagurus-project/pagurus/coordinator/drain"
	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/coordinator/guests"
	"github.com/pagurus-project/pagurus/coordinator/hooks"
	"github.com/pagurus-project/pagurus/coordinator/internal/enrollment"
	"github.com/pagurus-project/pagurus/coordinator/load"
	"github.com/pagurus-project/pagurus/coordinator/metrics"
	"github.com/pagurus-project/pagurus/coordinator/plan"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/coordinator/tokens"
	"github.com/pagurus-project/pagurus/trust"
)

// Config holds the parts of a coordinator that the API exposes. All fields are required.
type Config struct {
	Name, Version string
	Credentials   *trust.Credentials
	Logger        *slog.Logger
	Audit         *slog.Logger

	Group    *member.Group
	Agents   scheduler.Agents
	Log      *replog.Log
	Settings *settings.Store
	Tokens   *tokens.Store
	Fleet    *fleet.Fleet
	Listed   *fleet.Fleet // shares agent queries between concurrent clients

	Scheduler *scheduler.Scheduler
	Planner   *plan.Planner
	Addresses *addresses.Keeper
	Router    *hooks.Router
	Guests    *guests.Keeper
	Drains    *drain.Keeper
	Hooks     *hooks.Keeper
	Monitor   *load.Monitor
	Balancer  *balance.Keeper
	Metrics   *metrics.Metrics

	Enrollment *enrollment.Service

	// Dial returns a shared connection to a daemon.
	Dial func(trust.Identity) (*grpc.ClientConn, error)
	// Status returns this coordinator's view of the cluster.
	Status func() api.Status
	// NeedRoom returns an error if too few coordinators have disk space for new work.
	NeedRoom func() error
	// OnStop arranges for f to run when the coordinator stops, like [context.AfterFunc].
	OnStop func(f func()) (cancel func() bool)
}

// A Server handles API requests.
type Server struct {
	Config
	handler   http.Handler
	transport *http.Transport // to the leader
}

// New returns a server, which the caller must close.
func New(c Config) *Server {
	s := &Server{Config: c, transport: leaderTransport(c.Credentials)}
	s.handler = s.audited(authenticate(sameOrigin(limited(s.leaderForTokens(s.routes())))))
	return s
}

// ServeHTTP serves the mutual TLS port and the unix socket. A request without
// TLS has operator rights, so never serve it on a plain TCP listener.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.handler.ServeHTTP(w, r) }

// Close closes idle connections to the leader.
func (s *Server) Close() error {
	s.transport.CloseIdleConnections()
	return nil
}
