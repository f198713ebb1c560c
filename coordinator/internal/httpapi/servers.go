package httpapi

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/api"
)

func (s *Server) registerServers(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "servers", Method: http.MethodGet, Path: "/v1/servers", Summary: "List coordinators as seen by the leader",
	}, func(context.Context, *struct{}) (*document[api.Servers], error) {
		return answer(s.cluster(), nil)
	})

	huma.Register(a, huma.Operation{
		OperationID: "remove-server", Method: http.MethodDelete, Path: "/v1/servers/{name}", Summary: "Remove a coordinator from the cluster",
		Description: "Refused if the remaining servers would have no live majority. A coordinator that starts with an empty data_dir joins automatically.",
	}, func(ctx context.Context, in *removing) (*document[api.Servers], error) {
		if err := requesterOf(ctx).mayManageAll("remove a server"); err != nil {
			return nil, err
		}
		err := s.removeServer(ctx, in.Name, receiptOf[struct{}](ctx, s, "server", in.Name, in.Key))
		return answer(s.cluster(), err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "snapshot", Method: http.MethodGet, Path: "/v1/snapshot", Summary: "Get a snapshot of the cluster state", Security: byCertificate,
		Description: "The oldest migrations are omitted if the snapshot would otherwise be too large to restore.",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Snapshot], error) {
		if err := requesterOf(ctx).mayKeepSecrets("take a snapshot"); err != nil {
			return nil, err
		}
		content, err := s.Log.Snapshot(ctx, snapshotBytes)
		return answer(api.Snapshot{Content: content}, err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "restore-snapshot", Method: http.MethodPut, Path: "/v1/snapshot", Summary: "Replace the cluster state with a snapshot",
		Description:  "Refused while a migration is in progress. Migrations in progress in the snapshot are dropped, and service addresses return to the hosts recorded in it.",
		MaxBodyBytes: api.MaxDocumentBytes, BodyReadTimeout: time.Minute, Security: byCertificate,
	}, func(ctx context.Context, in *struct{ Body api.Snapshot }) (*document[api.Restored], error) {
		if err := requesterOf(ctx).mayKeepSecrets("restore a snapshot"); err != nil {
			return nil, err
		}
		err := s.Log.Restore(ctx, in.Body.Content, s.Settings.Check)
		return answer(api.Restored{Migrations: len(s.Log.Records()), Addresses: len(s.Addresses.Addresses())}, err)
	})
}

// snapshotBytes fit into a document, in base64.
const snapshotBytes = api.MaxDocumentBytes/4*3 - 1024

func (s *Server) cluster() api.Servers {
	status := s.Status()
	return api.Servers{Leader: status.Leader, Servers: status.Servers}
}

// removeServer believes gossip only in what speaks against it.
func (s *Server) removeServer(ctx context.Context, name string, receipt receipt[struct{}]) error {
	servers := s.Status().Servers
	if !slices.ContainsFunc(servers, func(server api.Server) bool { return server.Name == name }) {
		if _, repeated := receipt.read(); repeated {
			return nil
		}
		return newProblem(http.StatusNotFound, api.CodeNotFound, fmt.Sprintf("there is no server %s", name))
	}
	rest, alive := 0, 0
	for _, server := range servers {
		if server.Voter && server.Name != name {
			rest++
			if server.Status == string(member.Alive) {
				alive++
			}
		}
	}
	if alive <= rest/2 {
		return newProblem(http.StatusConflict, api.CodeNoMajority, fmt.Sprintf("removing %s would leave no majority: %d servers, of which %d are alive", name, rest, alive))
	}
	if err := receipt.write(ctx, struct{}{}); err != nil {
		return err
	}
	return s.Log.RemoveServer(name)
}
