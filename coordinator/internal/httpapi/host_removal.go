package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

func (s *Server) registerHostRemoval(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "remove-host", Method: http.MethodDelete, Path: "/v1/hosts/{host}", Summary: "Remove a host and revoke its certificates",
		Description: "Removes the host's agent, coordinator, labels and drain. Its processes keep running.", Security: byCertificate,
	}, func(ctx context.Context, in *struct {
		Host  string `path:"host" maxLength:"63" doc:"Host name"`
		Force bool   `query:"force" doc:"Remove the host even if it is in use or unknown"`
	},
	) (*document[api.RemovedHost], error) {
		if err := requesterOf(ctx).mayKeepSecrets("remove a host"); err != nil {
			return nil, err
		}
		name, known := s.Enrollment.FindHost(in.Host)
		if err := (trust.Identity{Role: trust.RoleAgent, Name: name}).Validate(); err != nil {
			return nil, invalid(err)
		}
		switch {
		case in.Force:
		case known:
			if reason := s.hostInUse(ctx, name); reason != "" {
				return nil, newProblem(http.StatusConflict, api.CodeHostInUse, fmt.Sprintf("%s %s, or use --force", name, reason))
			}
		case !s.Enrollment.WasRemoved(name):
			return nil, newProblem(http.StatusNotFound, api.CodeNotFound, fmt.Sprintf("no such host: %s; use --force to revoke certificates of that name anyway", name))
		}
		return answer(api.RemovedHost{Name: name}, s.removeHost(ctx, name))
	})
}

// hostInUse returns why a host should stay and what to do about it, or "".
func (s *Server) hostInUse(ctx context.Context, name string) string {
	for _, r := range s.Log.Unsettled() {
		if r.From == name || r.To == name {
			return fmt.Sprintf("takes part in migration %s: wait for it, fence the host if it is lost", r.ID)
		}
	}
	for _, address := range s.Addresses.Addresses() {
		if address.Host == name {
			return fmt.Sprintf("has the service address %s: migrate its process, run \"migratectl address rm %[1]s\"", address.Prefix.Addr())
		}
	}
	if connections, streams, _ := s.Fleet.Forwarding(ctx, name); connections+streams > 0 { // a dead host has none
		return fmt.Sprintf("forwards connections (%d) or relays streams (%d) for migrated processes: run \"migratectl drain %s --wait\"", connections, streams, name)
	}
	if s.Enrollment.IsIssuer(ctx, name) {
		return "has the CA key: move ca_key_file to another coordinator"
	}
	if requesterOf(ctx).host == name {
		return "is the host that this request came through: run the command on another host"
	}
	return ""
}

// removeHost changes the Raft configuration first, while the host can still vote.
func (s *Server) removeHost(ctx context.Context, name string) error {
	servers := s.Log.Servers()
	if name == s.Name && len(servers) > 1 {
		if err := s.Log.TransferLeadership(); err != nil {
			return err
		}
		return fmt.Errorf("%s has handed over leadership; repeat the request", name)
	}
	if slices.ContainsFunc(servers, func(server replog.Server) bool { return server.Name == name }) {
		if err := s.removeServer(ctx, name, receipt[struct{}]{}); err != nil {
			return err
		}
	}
	if err := s.Enrollment.Revoke(name); err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx) // the revocation may have disconnected the client
	var err error
	if s.Settings.Drains.Has(name) {
		_, err = s.Drains.Undo(ctx, name, requesterOf(ctx).name(), receipt[migrate.Drain]{}.write)
	}
	return errors.Join(err, s.Settings.Labels.Remove(ctx, name), s.Drains.ForgetHost(ctx, name),
		s.Settings.Members.Remove(ctx, name+"/"+string(trust.RoleAgent)), s.Settings.Members.Remove(ctx, name+"/"+string(trust.RoleCoordinator)))
}
