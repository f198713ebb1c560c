package httpapi

import (
	"fmt"
	"net/http"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

// WithHealth answers /healthz and passes other requests to next. Health checks need no token and are not audited.
func (s *Server) WithHealth(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/healthz" || r.Method != http.MethodGet && r.Method != http.MethodHead {
			next.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Connection", "close") // the token port drops unauthenticated connections
		if leader, _ := s.Log.Leader(); leader == "" {
			writeProblem(w, http.StatusServiceUnavailable, api.CodeNoLeader, "the cluster currently has no leader")
			return
		}
		fmt.Fprintln(w, "ok")
	})
}
