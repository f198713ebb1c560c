package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
)

// registerMetrics is what each server answers for itself.
func (s *Server) registerMetrics(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "metrics", Method: http.MethodGet, Path: "/metrics", Summary: "Get this coordinator's Prometheus metrics",
		Responses: textResponse("text/plain", "Prometheus text format"),
	}, func(ctx context.Context, _ *struct{}) (*huma.StreamResponse, error) {
		if who := requesterOf(ctx); !who.seesAll() {
			return nil, who.forbidden("reading metrics requires access to all hosts and users")
		}
		return &huma.StreamResponse{Body: func(c huma.Context) {
			r, w := humago.Unwrap(c)
			s.Metrics.ServeHTTP(w, r)
		}}, nil
	})
}
