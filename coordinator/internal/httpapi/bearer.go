package httpapi

// The port for bearer tokens has a server of its own, on which nothing but a token says who asks:
//
//	handshake ─► Bearers ─► audited ─► authenticate ─► the routes ─► atLeader ─► whileValid
//
// Bearers goes by what this server has applied. A server that is cut off from the others has not heard of a revocation, so the leader
// is shown the secret too, and has the last word. Without it a token gets no more than status, metrics and the description.

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/tokens"
	"github.com/pagurus-project/pagurus/internal/wait"
	"github.com/pagurus-project/pagurus/trust"
)

// catchUp is how long a server that does not lead waits to hear of a token, which may have been issued a moment ago.
const catchUp = time.Second

type (
	connKey   struct{}
	bearerKey struct{}
)

// ConnContext must be the ConnContext of the [http.Server] that serves [Server.Bearers].
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, c)
}

// secretOf is the bearer token of a request (RFC 6750, section 2.1), if it has one.
func secretOf(r *http.Request) string {
	if scheme, secret, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		return strings.TrimSpace(secret)
	}
	return ""
}

// Bearers lets those through who have a valid token. The others lose their connection, and get no line of the audit log: they could
// fill it.
func (s *Server) Bearers(refused func(net.Addr, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		conn := r.Context().Value(connKey{}).(*tls.Conn)
		id, err := s.bearer(r.Context(), secretOf(r))
		status, code := http.StatusUnauthorized, api.CodeUnauthorized
		if errors.Is(err, tokens.ErrUnknown) && s.behind() {
			status, code, err = http.StatusServiceUnavailable, api.CodeNoLeader, errors.New("cannot verify the token: this coordinator has not caught up with a leader")
		} else if err == nil {
			status, code, err = http.StatusTooManyRequests, api.CodeForbidden, trust.Vouch(conn, id)
		}
		if err != nil {
			refused(conn.RemoteAddr(), err)
			w.Header().Set("Connection", "close")
			writeProblem(w, status, code, err.Error())
			return
		}
		s.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), bearerKey{}, id)))
	})
}

// behind reports that this server may not have heard all: after its start it knows who leads long before it knows what is committed.
func (s *Server) behind() bool {
	leader, _ := s.Log.Leader()
	log := s.Log.Status()
	return leader == "" || leader != s.Name && log.Applied < log.LastIndex
}

// bearer is who has a secret.
func (s *Server) bearer(ctx context.Context, secret string) (trust.Identity, error) {
	if secret == "" {
		return trust.Identity{}, errors.New("this port requires a token in the header Authorization: Bearer SECRET (see migratectl token issue)")
	}
	for heard := time.After(catchUp); ; {
		_, more := s.Log.Latest()
		_, follows := s.Scheduler.Leading()
		t, err := s.Tokens.Verify(secret, time.Now())
		if err == nil {
			return t.Identity()
		}
		if follows != nil && errors.Is(err, tokens.ErrUnknown) {
			select {
			case <-more:
				continue
			case <-heard:
			case <-ctx.Done():
			}
		}
		return trust.Identity{}, err
	}
}

// leaderForTokens leaves to the leader whatever a token would change, also a checkpoint, which any server passes on for a certificate.
func (s *Server) leaderForTokens(routes http.Handler) http.Handler {
	atLeader := s.atLeader(routes)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && requesterOf(r.Context()).secret != "" {
			atLeader.ServeHTTP(w, r)
		} else {
			routes.ServeHTTP(w, r)
		}
	})
}

// whileValid is the leader's word on a request's token, if it has one: what it has begun ends when it expires or is revoked.
func (s *Server) whileValid(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		secret := requesterOf(r.Context()).secret
		if secret == "" {
			next.ServeHTTP(w, r)
			return
		}
		_, more := s.Log.Latest()
		t, err := s.Tokens.Verify(secret, time.Now())
		if err != nil {
			writeProblem(w, http.StatusUnauthorized, api.CodeUnauthorized, err.Error())
			return
		}
		leading, err := s.Scheduler.Leading()
		if err != nil {
			writeProblem(w, http.StatusServiceUnavailable, api.CodeNoLeader, err.Error())
			return
		}
		ctx, cancel := context.WithDeadline(r.Context(), t.Expires)
		defer context.AfterFunc(leading, cancel)() // of a revocation it might not hear any more
		var looking sync.WaitGroup
		defer looking.Wait()
		defer cancel()
		looking.Go(func() {
			defer cancel()
			for valid := error(nil); valid == nil; _, valid = s.Tokens.Verify(secret, time.Now()) {
				select {
				case <-ctx.Done():
					return
				case <-more:
				}
				if !wait.Sleep(ctx, streamInterval) { // not at each change of a busy log
					return
				}
				_, more = s.Log.Latest()
			}
		})
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}
