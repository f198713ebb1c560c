package httpapi

import (
	"context"
	"net/http"
	"slices"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/migrate"
)

// onHost names a host in a path.
type onHost struct {
	Host string `path:"host" maxLength:"63" doc:"Host name"`
}

func (s *Server) registerHosts(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "hosts", Method: http.MethodGet, Path: "/v1/hosts", Summary: "List hosts",
		Description: "Includes dead and departed hosts with their last known details.",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Hosts], error) {
		return answer(api.Hosts{Hosts: s.Listed.Hosts(ctx, requesterOf(ctx).hasHost)}, nil)
	})

	huma.Register(a, huma.Operation{
		OperationID: "label", Method: http.MethodPut, Path: "/v1/hosts/{host}/labels", Summary: "Set a host's labels",
		Description: "Replaces all of the host's labels. Policies and placement use them.",
	}, func(ctx context.Context, in *struct {
		Host string `path:"host" maxLength:"63" doc:"Host name"`
		Body api.Labels
	},
	) (*document[api.Labels], error) {
		note(ctx, "labels", in.Body.Labels)
		// They decide where others' processes go.
		if err := requesterOf(ctx).mayManageAll("label a host"); err != nil {
			return nil, err
		}
		if err := in.Body.Labels.Validate(); err != nil {
			return nil, invalid(err)
		}
		if err := s.Fleet.Has(in.Host); err != nil {
			return nil, problemOf(err)
		}
		return answer(in.Body, s.Settings.Labels.Put(ctx, in.Host, in.Body.Labels))
	})

	huma.Register(a, huma.Operation{
		OperationID: "processes", Method: http.MethodGet, Path: "/v1/processes", Summary: "List processes",
	}, func(ctx context.Context, in *struct {
		Host string `query:"host" maxLength:"63" doc:"Return only processes on this host"`
	},
	) (*document[api.Processes], error) {
		return answer(s.processes(ctx, in.Host))
	})
}

func (s *Server) processes(ctx context.Context, host string) (list api.Processes, err error) {
	who := requesterOf(ctx)
	if err := who.mayUse(host); err != nil {
		return list, err
	}
	if host == "" {
		list.Processes, list.Unreachable = s.Listed.Processes(ctx, who.hasHost)
	} else {
		list.Unreachable = []string{}
		list.Processes, err = s.Listed.ProcessesOf(ctx, host)
	}
	list.Processes = slices.DeleteFunc(list.Processes, func(p migrate.Process) bool { return !who.Scope.HasUser(uint32(p.UID)) })
	fleet.Abridge(list.Processes)
	return list, err
}

// registerStatus is what each server answers for itself.
func (s *Server) registerStatus(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "status", Method: http.MethodGet, Path: "/v1/status", Summary: "Get the status of this coordinator",
	}, func(context.Context, *struct{}) (*document[api.Status], error) {
		return answer(s.Status(), nil)
	})
}
