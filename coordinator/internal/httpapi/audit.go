package httpapi

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/internal/dashboard"
)

// notes are what is known of a request by now.
type notes struct {
	http.ResponseWriter
	status int
	attrs  []any
}

type notesKey struct{}

// note adds keys and values to what the audit log will say of a request.
func note(ctx context.Context, attrs ...any) {
	if n, ok := ctx.Value(notesKey{}).(*notes); ok {
		n.attrs = append(n.attrs, attrs...)
	}
}

func (n *notes) WriteHeader(status int) {
	n.status = status
	n.ResponseWriter.WriteHeader(status)
}

// Unwrap lets an [http.ResponseController] flush and hijack.
func (n *notes) Unwrap() http.ResponseWriter { return n.ResponseWriter }

// audited notes each request when it is answered.
func (s *Server) audited(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// "migratectl ui" fetches static files for browsers that have not signed in, which must not fill the log.
		if r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, dashboard.Prefix) {
			next.ServeHTTP(w, r)
			return
		}
		const longest = 200
		n, began := &notes{ResponseWriter: w, status: http.StatusOK}, time.Now()
		defer func() { // also of one that is broken off
			what := r.Method + " " + r.URL.RequestURI()
			s.Audit.Info("request", append(n.attrs, "what", what[:min(len(what), longest)], logline.KeyAddress, r.RemoteAddr, "began", began, "status", n.status)...)
		}()
		next.ServeHTTP(n, r.WithContext(context.WithValue(r.Context(), notesKey{}, n)))
	})
}
