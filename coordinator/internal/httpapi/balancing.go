package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/fleet"
)

func (s *Server) registerLoad(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "load", Method: http.MethodGet, Path: "/v1/load", Summary: "Get the load of all hosts",
		Description: "Returns the latest measurement. Hosts are measured on demand, so the first request takes a second.",
	}, func(ctx context.Context, in *struct {
		Summary bool `query:"summary" doc:"Leave the list of process trees empty"`
	},
	) (*document[api.Load], error) {
		load, err := s.recentLoad(ctx)
		load = requesterOf(ctx).shownLoad(load)
		if in.Summary {
			for i := range load.Hosts {
				load.Hosts[i].Trees = []api.TreeLoad{}
			}
		}
		return answer(load, err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "host-load", Method: http.MethodGet, Path: "/v1/hosts/{host}/load", Summary: "Get the load of a host and its processes",
	}, func(ctx context.Context, in *onHost) (*document[api.HostLoad], error) {
		return answer(s.hostLoad(ctx, in.Host))
	})

	huma.Register(a, huma.Operation{
		OperationID: "load-events", Method: http.MethodGet, Path: "/v1/load/events", Summary: "Stream the load of all hosts",
		Description: "Streams Load objects as server-sent events, at the interval set in /v1/balancing, even if the balancer is off. " +
			"Events have no IDs and cannot be replayed.",
		Responses: textResponse("text/event-stream", "One Load object per event"),
	}, func(context.Context, *struct{}) (*huma.StreamResponse, error) {
		return s.streaming(s.sendLoads)
	})
}

func (s *Server) registerBalancing(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "balancing", Method: http.MethodGet, Path: "/v1/balancing", Summary: "Get the balancer settings",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Balancing], error) {
		return answer(s.Balancer.Settings(), requesterOf(ctx).maySeeRules())
	})

	huma.Register(a, huma.Operation{
		OperationID: "set-balancing", Method: http.MethodPut, Path: "/v1/balancing", Summary: "Replace the balancer settings",
		Description: "Omitted or zero fields take their defaults. Turning the balancer off does not cancel migrations that have started.",
	}, func(ctx context.Context, in *struct{ Body api.Balancing }) (*document[api.Balancing], error) {
		note(ctx, "balancing", in.Body)
		if err := requesterOf(ctx).mayManageAll("configure the balancer"); err != nil {
			return nil, err
		}
		if err := in.Body.Validate(); err != nil {
			return nil, invalid(err)
		}
		b := in.Body.WithDefaults()
		return answer(b, s.Settings.Balancing.Put(ctx, "", b))
	})

	huma.Register(a, huma.Operation{
		OperationID: "proposals", Method: http.MethodGet, Path: "/v1/balancing/proposals", Summary: "List the balancer's proposed migrations",
		Description: "Available even if the balancer is off. Processes are not inspected, so preflight may still refuse a proposal.",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Proposals], error) {
		if who := requesterOf(ctx); !who.seesAll() {
			return nil, who.forbidden("viewing proposals requires access to all hosts and users")
		}
		load, err := s.recentLoad(ctx)
		return answer(s.Balancer.Propose(load), err)
	})
}

func (s *Server) recentLoad(ctx context.Context) (api.Load, error) {
	ctx, stop, err := s.Scheduler.WhileLeading(ctx)
	if err != nil {
		return api.Load{}, err
	}
	defer stop()
	return s.Monitor.Recent(ctx)
}

func (s *Server) hostLoad(ctx context.Context, host string) (api.HostLoad, error) {
	who := requesterOf(ctx)
	if err := who.mayUse(host); err != nil {
		return api.HostLoad{}, err
	}
	if err := s.Fleet.Has(host); err != nil {
		return api.HostLoad{}, err
	}
	load, err := s.recentLoad(ctx)
	if err != nil {
		return api.HostLoad{}, err
	}
	if at := slices.IndexFunc(load.Hosts, func(h api.HostLoad) bool { return h.Name == host }); at >= 0 {
		return who.shownHost(load.Hosts[at]), nil
	}
	why := "it was not alive at the last measurement"
	if at := slices.IndexFunc(load.Silent, func(n api.HostNote) bool { return n.Host == host }); at >= 0 {
		why = load.Silent[at].Why
	}
	return api.HostLoad{}, &fleet.SilentError{Host: host, Err: errors.New(why)}
}

func (s *Server) sendLoads(ctx context.Context, to eventStream) {
	for last, ok := time.Now().Add(-s.Balancer.Settings().Interval), to.send(": measuring\n\n"); ok && ctx.Err() == nil; {
		waiting, cancel := context.WithTimeout(ctx, api.KeepAlive)
		load, err := s.Monitor.After(waiting, last)
		if cancel(); err != nil {
			ok = to.send(": still there\n\n")
			continue
		}
		s.Scheduler.GiveWay(ctx)
		data, err := json.Marshal(requesterOf(ctx).shownLoad(load))
		last, ok = load.At, err == nil && to.send("data: %s\n\n", data)
	}
}

// shownLoad is a measurement without single processes, and without what is not his.
func (r requester) shownLoad(all api.Load) api.Load {
	shown := api.Load{Since: all.Since.UTC(), At: all.At.UTC(), Hosts: []api.HostLoad{}}
	shown.Silent = slices.DeleteFunc(slices.Clone(all.Silent), func(n api.HostNote) bool { return !r.hasHost(n.Host) })
	for _, h := range all.Hosts {
		if h.Processes = nil; r.hasHost(h.Name) {
			shown.Hosts = append(shown.Hosts, r.shownHost(h))
		}
	}
	return shown
}

func (r requester) shownHost(h api.HostLoad) api.HostLoad {
	h.Trees = slices.DeleteFunc(slices.Clone(h.Trees), func(t api.TreeLoad) bool { return !r.Scope.HasUser(uint32(t.UID)) })
	h.Processes = slices.DeleteFunc(slices.Clone(h.Processes), func(p api.ProcessLoad) bool { return !r.Scope.HasUser(uint32(p.UID)) })
	return h
}
