package httpapi

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/trust"
)

// leaderPatience is how long a request waits for somebody to lead. It outlasts
// an election.
const leaderPatience = 5 * time.Second

// atLeader serves a request where this server leads, and passes it on where
// another one does.
func (s *Server) atLeader(next http.Handler) http.Handler {
	proxy, next := s.proxy(), s.whileValid(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), leaderPatience)
		defer cancel()
		leading, leader, err := s.awaitLeader(ctx)
		switch {
		case err != nil:
			writeProblem(w, http.StatusServiceUnavailable, api.CodeNoLeader, "the cluster currently has no leader")
		case leading != nil:
			if r.Method == http.MethodGet {
				s.Scheduler.GiveWay(r.Context())
			}
			next.ServeHTTP(w, r)
		case r.Header.Get(onBehalfOf) != "":
			// Passed on already, by a server that knew less than this one.
			writeProblem(w, http.StatusServiceUnavailable, api.CodeNoLeader, leader+" is now the leader")
		default:
			ctx, stop := s.whileLeads(r.Context(), leader)
			defer stop()
			proxy.ServeHTTP(w, r.WithContext(context.WithValue(ctx, leaderKey{}, leader)))
		}
	})
}

type leaderKey struct{}

// awaitLeader returns the context of this server's leading, or else the name
// of the server that leads, as soon as there is one.
func (s *Server) awaitLeader(ctx context.Context) (leading context.Context, leader string, err error) {
	for {
		turn := s.Scheduler.Turn()
		if leading, err := s.Scheduler.Leading(); err == nil {
			return leading, "", nil
		}
		leader, changed := s.Log.Leader()
		if leader != "" && leader != s.Name {
			return nil, leader, nil
		}
		select {
		case <-ctx.Done():
			return nil, "", ctx.Err()
		case <-turn:
		case <-changed:
		}
	}
}

// whileLeads returns a context that ends with ctx, or when as far as this
// server knows another one leads: whoever waits for a host that was lost, or
// has lost its network, would wait for long. stop has to be called.
func (s *Server) whileLeads(ctx context.Context, leader string) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var looking sync.WaitGroup
	looking.Go(func() {
		defer cancel()
		for {
			now, changed := s.Log.Leader()
			if now != "" && now != leader {
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-changed:
			}
		}
	})
	return ctx, func() { cancel(); looking.Wait() }
}

// proxy passes requests on to the leader that their context names.
func (s *Server) proxy() http.Handler {
	return &httputil.ReverseProxy{
		Transport: s.transport,
		Rewrite: func(r *httputil.ProxyRequest) {
			leader := r.In.Context().Value(leaderKey{}).(string)
			// A leader that gossip does not know has an empty address, which
			// fails as one that cannot be reached.
			m, _ := s.Group.Member(trust.RoleCoordinator, leader)
			r.SetURL(&url.URL{Scheme: "https", Host: m.Meta.HTTP})
			r.Out.Header.Del("Origin") // already checked, and it would not match the leader's address
			who := requesterOf(r.In.Context())
			r.Out.Header.Set(onBehalfOf, who.String())
			// One that stands beside a certificate has counted for nothing, and one that Connection names has not been copied.
			if r.Out.Header.Del("Authorization"); who.secret != "" {
				r.Out.Header.Set("Authorization", "Bearer "+who.secret)
			}
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			s.Logger.Warn("failed to forward a request to the leader", logline.KeyError, err)
			writeProblem(w, http.StatusServiceUnavailable, api.CodeNoLeader, fmt.Sprintf("lost the connection to the leader: %v", err))
		},
		ErrorLog: slog.NewLogLogger(s.Logger.Handler(), slog.LevelWarn),
	}
}

func leaderTransport(credentials *trust.Credentials) *http.Transport {
	return &http.Transport{
		DialContext:         (&net.Dialer{Timeout: leaderPatience}).DialContext,
		TLSClientConfig:     credentials.Client(trust.AllowRoles(trust.RoleCoordinator)),
		TLSHandshakeTimeout: leaderPatience,
		IdleConnTimeout:     time.Minute,
		MaxIdleConnsPerHost: 512, // or each of many who poll costs a handshake
	}
}
