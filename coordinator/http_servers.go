package coordinator

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/member"
)

func (s *Server) registerServers(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "servers", Method: http.MethodGet, Path: "/v1/servers", Summary: "The coordinators, as the leader sees them",
	}, func(context.Context, *struct{}) (*document[api.Servers], error) {
		return answer(s.cluster(), nil)
	})

	huma.Register(a, huma.Operation{
		OperationID: "remove-server", Method: http.MethodDelete, Path: "/v1/servers/{name}", Summary: "Take a coordinator out of the cluster",
		Description: "Refused if those that are alive would be no majority of the rest. One that starts with an empty data_dir is added by itself.",
	}, func(ctx context.Context, in *removing) (*document[api.Servers], error) {
		if err := requesterOf(ctx).mayManageAll("remove a server"); err != nil {
			return nil, err
		}
		err := s.removeServer(ctx, in.Name, receiptOf[struct{}](ctx, s, "server", in.Name, in.Key))
		return answer(s.cluster(), err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "snapshot", Method: http.MethodGet, Path: "/v1/snapshot", Summary: "All that the replicated log holds", Security: byCertificate,
		Description: "But for the oldest migrations, if it would be too large to be restored with them.",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Snapshot], error) {
		if err := requesterOf(ctx).mayKeepSecrets("take a snapshot"); err != nil {
			return nil, err
		}
		content, err := s.log.Snapshot(ctx, snapshotBytes)
		return answer(api.Snapshot{Content: content}, err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "restore-snapshot", Method: http.MethodPut, Path: "/v1/snapshot", Summary: "Have the replicated log hold what a snapshot does",
		Description:  "Refused while a migration is under way. Those that were under way in the snapshot are left out, and service addresses go back to where they were.",
		MaxBodyBytes: api.MaxDocumentBytes, BodyReadTimeout: time.Minute, Security: byCertificate,
	}, func(ctx context.Context, in *struct{ Body api.Snapshot }) (*document[api.Restored], error) {
		if err := requesterOf(ctx).mayKeepSecrets("restore a snapshot"); err != nil {
			return nil, err
		}
		err := s.log.Restore(ctx, in.Body.Content, s.settings.Check)
		return answer(api.Restored{Migrations: len(s.log.Records()), Addresses: len(s.addresses.Addresses())}, err)
	})
}

// snapshotBytes fit into a document, in base64.
const snapshotBytes = api.MaxDocumentBytes/4*3 - 1024

func (s *Server) cluster() api.Servers {
	status := s.status()
	return api.Servers{Leader: status.Leader, Servers: status.Servers}
}

// removeServer believes gossip only in what speaks against it.
func (s *Server) removeServer(ctx context.Context, name string, receipt receipt[struct{}]) error {
	servers := s.status().Servers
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
		return newProblem(http.StatusConflict, api.CodeNoMajority, fmt.Sprintf("without %s there would be %d servers, of which %d are alive: nothing could be decided any more", name, rest, alive))
	}
	if err := receipt.write(ctx, struct{}{}); err != nil {
		return err
	}
	return s.log.RemoveServer(name)
}
