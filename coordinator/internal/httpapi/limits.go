package httpapi

// An answer is in memory until it is read. So who is answered has to read, and an agent, whose certificate goes with its host, gets few
// answers at a time.

import (
	"fmt"
	"net/http"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/internal/quota"
	"github.com/pagurus-project/pagurus/trust"
)

const (
	// A client that does not read for so long is gone.
	writeTimeout = 10 * time.Second
	// writeBytes is what he has to read in that time.
	writeBytes = 64 << 10
	// maxAgentRequests is how many an agent may have under way, streams included.
	maxAgentRequests = 32
)

// limited holds authenticated requests to that.
func limited(next http.Handler) http.Handler {
	agents := quota.Counter{Limit: maxAgentRequests}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if who := requesterOf(r.Context()); who.Role == trust.RoleAgent {
			if !agents.Acquire(who.Name) {
				writeProblem(w, http.StatusTooManyRequests, api.CodeBusy, fmt.Sprintf("%s has reached the limit of %d concurrent requests: use a viewer certificate", who.Identity, maxAgentRequests))
				return
			}
			defer agents.Release(who.Name)
		}
		next.ServeHTTP(impatient{w}, r)
	})
}

// An impatient writer fails when its client stops reading.
type impatient struct{ http.ResponseWriter }

func (w impatient) Write(p []byte) (written int, err error) {
	for n := 0; written < len(p) && err == nil; written += n {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout)) // all of our servers can
		n, err = w.ResponseWriter.Write(p[written:min(written+writeBytes, len(p))])
	}
	return written, err
}

// Unwrap lets an [http.ResponseController] flush and hijack.
func (w impatient) Unwrap() http.ResponseWriter { return w.ResponseWriter }
