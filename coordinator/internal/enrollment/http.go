package enrollment

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/netip"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/join"
	"github.com/pagurus-project/pagurus/cluster/logline"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// Handler serves the join protocol to unauthenticated clients, and passes other requests to next.
func (s *Service) Handler(next http.Handler) http.Handler {
	refused := logline.Refused(s.config.Logger, "join")
	routes := map[string]func(context.Context, []byte) ([]byte, error){
		"GET " + join.PathCA: s.serveCA, "POST " + join.PathEnroll: s.serveEnroll, "POST " + join.PathVerify: s.serveVerify,
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		serve, ok := routes[r.Method+" "+r.URL.Path]
		if !ok {
			next.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Connection", "close")
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, join.MaxBytes))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		if body, err = serve(r.Context(), body); err == nil {
			_, _ = w.Write(body) // the client repeats the request
			return
		}
		code := http.StatusServiceUnavailable
		if errors.Is(err, trust.ErrRevoked) {
			code = http.StatusGone
		} else if status.Code(err) == codes.PermissionDenied {
			code = http.StatusForbidden
		}
		peer, _ := netip.ParseAddrPort(r.RemoteAddr)
		refused(net.TCPAddrFromAddrPort(peer), err)
		http.Error(w, status.Convert(err).Message(), code)
	})
}

func (s *Service) serveCA(context.Context, []byte) ([]byte, error) {
	_, ca := s.config.Credentials.Chain()
	return ca.Raw, nil
}

func (s *Service) serveEnroll(ctx context.Context, body []byte) ([]byte, error) {
	resp, err := onLeader(ctx, s, &migratev1.JoinRequest{Document: body}, s.admit, migratev1.EnrollmentClient.Join)
	return resp.GetDocument(), err
}

func (s *Service) serveVerify(_ context.Context, certPEM []byte) ([]byte, error) {
	claims, err := trust.ParseClaims(certPEM)
	if err != nil {
		return nil, refuse("invalid certificate: %.200s", err)
	}
	list, _ := s.config.Credentials.Revocations()
	return nil, list.Check(claims)
}
