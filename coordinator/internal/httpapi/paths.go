package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

const (
	maxProbedPeers = 16
	pathTimeout    = 20 * time.Second
)

func (s *Server) registerPaths(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "paths", Method: http.MethodGet, Path: "/v1/hosts/{host}/paths", Summary: "Test connectivity between hosts",
		Description: "Has agents connect to each other's page ports: the host and up to 16 live hosts that follow it by name.",
	}, func(ctx context.Context, in *onHost) (*document[api.Paths], error) {
		who := requesterOf(ctx)
		if err := cmp.Or(who.mayUse(in.Host), s.Fleet.Has(in.Host)); err != nil {
			return nil, problemOf(err)
		}
		var peers []string
		for _, m := range s.Group.Members() {
			if m.Role == trust.RoleAgent && m.Status == member.Alive && m.Name != in.Host && who.Scope.HasHost(m.Name) {
				peers = append(peers, m.Name)
			}
		}
		next, _ := slices.BinarySearch(peers, in.Host)
		paths := []api.Path{}
		for i := range min(len(peers), maxProbedPeers) {
			peer := peers[(next+i)%len(peers)]
			paths = append(paths, api.Path{From: in.Host, To: peer}, api.Path{From: peer, To: in.Host})
		}
		var probes sync.WaitGroup
		for i := range paths {
			probes.Go(func() {
				if err := s.probePath(ctx, &paths[i]); err != nil {
					paths[i].Untested = scheduler.Message(err)
				}
			})
		}
		probes.Wait()
		return answer(api.Paths{Peers: len(peers), Paths: paths}, nil)
	})
}

func (s *Server) probePath(ctx context.Context, p *api.Path) error {
	ctx, cancel := context.WithTimeout(ctx, max(pathTimeout, s.Fleet.MinTimeout))
	defer cancel()
	from, fromErr := s.Dial(trust.Identity{Role: trust.RoleAgent, Name: p.From})
	to, toErr := s.Agents.Agent(p.To)
	if err := cmp.Or(fromErr, toErr); err != nil {
		return err
	}
	described, err := to.Describe(ctx, &migratev1.DescribeRequest{})
	if err != nil {
		return err
	}
	resp, err := migratev1.NewNetworkClient(from).ProbePath(ctx, &migratev1.ProbePathRequest{
		DestinationHost: p.To, PageAddress: described.GetPageAddress(), DropConnections: true,
	})
	if described.GetPageAddress() == "" || status.Code(err) == codes.Unimplemented {
		return errors.New("an agent is too old to test paths")
	}
	if blockers := resp.GetBlockers(); len(blockers) > 0 {
		const longest = 500
		p.Blockers = []migrate.Finding{{
			Code:   migrate.Code(scheduler.Name(blockers[0].GetCode())),
			Detail: migrate.Clip(blockers[0].GetDetail(), longest), Hint: migrate.Clip(blockers[0].GetHint(), longest),
		}}
	}
	return err
}
