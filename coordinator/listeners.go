package coordinator

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/pagurus-project/pagurus/cluster/logline"
	"github.com/pagurus-project/pagurus/coordinator/internal/httpapi"
	"github.com/pagurus-project/pagurus/trust"
)

// serveHTTP answers operators, viewers, agents' sockets and other coordinators,
// by TLS and, if there is to be one, by the unix socket.
func (s *Server) serveHTTP(l net.Listener) error {
	handler := httpapi.New(httpapi.Config{
		Name: s.config.Name, Version: s.config.Version, Credentials: s.config.Credentials, Logger: s.logger, Audit: s.audit.Logger,
		Group: s.group, Agents: s.conns, Log: s.log, Settings: s.settings, Tokens: s.tokens, Fleet: s.fleet, Listed: s.listed,
		Scheduler: s.scheduler, Planner: s.planner, Addresses: s.addresses, Router: s.router, Guests: s.guests,
		Drains: s.drains, Hooks: s.hooks, Monitor: s.monitor, Balancer: s.balancer, Metrics: s.metrics,
		Enrollment: s.enroller, Dial: s.conns.to, Status: s.status, NeedRoom: s.needRoom,
		OnStop: func(f func()) func() bool { return context.AfterFunc(s.stopping, f) },
	})
	s.closeLast("proxy", handler.Close)
	s.http = s.httpServer(handler.WithHealth(handler))
	s.closeLast("HTTP", s.http.Close)
	listeners := []net.Listener{s.gate("HTTP", l, s.config.Credentials.Server(
		trust.AllowRoles(trust.RoleOperator, trust.RoleViewer, trust.RoleAgent, trust.RoleCoordinator)))}
	if s.config.HTTPSocket != "" {
		socket, err := listenUnix(s.config.HTTPSocket)
		if err != nil {
			return err
		}
		listeners = append(listeners, socket)
	}
	for _, l := range listeners {
		s.serve(s.http, l)
	}
	return s.serveTokens(handler)
}

// serveTokens answers those who show a token, if there is a port for them.
func (s *Server) serveTokens(handler *httpapi.Server) error {
	if s.config.TokenPort == 0 {
		return nil
	}
	const what = "HTTP with tokens"
	l, err := s.listen(what, s.config.TokenPort)
	if err != nil {
		return err
	}
	refused := logline.Refused(s.logger, what)
	server := s.httpServer(handler.WithHealth(s.enroller.Handler(handler.Bearers(refused))))
	server.ConnContext = httpapi.ConnContext
	s.closeLast(what, server.Close)
	gate := trust.NewBearerGate(l, s.config.Credentials.BearerServer(), refused)
	s.closeLast(what, gate.Close)
	s.serve(server, gate)
	return nil
}

func (s *Server) httpServer(handler http.Handler) *http.Server {
	return &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    64 << 10,
		// What is under way ends with the server, streams above all.
		BaseContext: func(net.Listener) context.Context { return s.stopping },
		ErrorLog:    slog.NewLogLogger(s.logger.Handler(), slog.LevelDebug),
	}
}

func (s *Server) serve(server *http.Server, l net.Listener) {
	s.running.Go(func() {
		if err := server.Serve(l); !errors.Is(err, http.ErrServerClosed) && s.stopping.Err() == nil {
			s.fail(fmt.Errorf("serving HTTP: %w", err))
		}
	})
}

// listenUnix makes a socket that only its owner may open. One that is left
// from a coordinator that was killed is in the way and nobody's any more: the
// data directory's lock has shown that no other one runs.
func listenUnix(path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("replacing the socket: %w", err)
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("listening on the socket: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("setting socket permissions: %w", err), l.Close())
	}
	return l, nil
}
