package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
)

func (s *Server) registerInventory(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "host", Method: http.MethodGet, Path: "/v1/hosts/{host}", Summary: "Get a host and its capabilities",
	}, func(ctx context.Context, in *onHost) (*document[api.HostDetails], error) {
		if err := cmp.Or(requesterOf(ctx).mayUse(in.Host), s.Fleet.Has(in.Host)); err != nil {
			return nil, problemOf(err)
		}
		hosts := s.Listed.Hosts(ctx, func(name string) bool { return name == in.Host })
		if len(hosts) == 0 { // gossip has just forgotten it
			return nil, problemOf(fmt.Errorf("%s: %w", in.Host, scheduler.ErrNoSuchHost))
		}
		return answer(api.HostDetails{Host: hosts[0], Capabilities: s.Listed.CapabilitiesOf(ctx, in.Host)}, nil)
	})

	huma.Register(a, huma.Operation{
		OperationID: "check-host", Method: http.MethodPost, Path: "/v1/hosts/{host}/check", Summary: "Check which of a host's processes can be migrated",
		Description: "Checks the tree of each process, stopping each one briefly. Requires the operator role; do not poll this endpoint. " +
			"Results are paginated: pass next as after to get the following page.",
	}, func(ctx context.Context, in *struct {
		Host string `path:"host" maxLength:"63" doc:"Host name"`
		Body api.HostCheckRequest
	},
	) (*document[api.CheckedProcesses], error) {
		return answer(s.checkHost(ctx, in.Host, in.Body))
	})
}

func (s *Server) checkHost(ctx context.Context, host string, b api.HostCheckRequest) (api.CheckedProcesses, error) {
	page := api.CheckedProcesses{Processes: []api.CheckedProcess{}}
	request, err := requestOf(ctx, api.CheckRequest{From: host, To: b.To, Require: b.Require, Options: b.Options})
	if err != nil {
		return page, err
	}
	list, err := s.processes(ctx, host)
	if err != nil {
		return page, err
	}
	processes := slices.DeleteFunc(list.Processes, func(p migrate.Process) bool { return p.PID <= b.After })
	if limit := cmp.Or(b.Limit, api.DefaultCheckLimit); len(processes) > limit {
		processes, page.Next = processes[:limit], processes[limit-1].PID
	}
	for _, p := range processes { // not at once: a tree that is being looked at is busy
		request.PID, request.Spare = p.PID, true
		c, err := s.Planner.Check(ctx, request)
		if err != nil {
			return page, err
		}
		page.Processes = append(page.Processes, api.CheckedProcess{Process: p, Movable: c.Movable, Blockers: c.Blockers, Warnings: c.Warnings, Policies: c.Policies})
	}
	return page, nil
}
