package httpapi

import (
	"context"
	"fmt"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/migrate"
)

// maxPolicies bounds the work of each request to move.
const maxPolicies = 1000

func (s *Server) registerPolicies(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "policies", Method: http.MethodGet, Path: "/v1/policies", Summary: "List policies by name",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Policies], error) {
		return answer(api.Policies{Policies: s.Settings.Policies.All()}, requesterOf(ctx).maySeeRules())
	})

	huma.Register(a, huma.Operation{
		OperationID: "set-policy", Method: http.MethodPut, Path: "/v1/policies/{name}", Summary: "Create or replace a policy",
		Description: "A queued migration that newly matches the policy is refused when it reaches the front of the queue.",
	}, func(ctx context.Context, in *struct {
		Name string `path:"name" maxLength:"63"`
		Body migrate.Policy
	},
	) (*document[migrate.Policy], error) {
		note(ctx, "policy", in.Body)
		if err := requesterOf(ctx).mayManageAll("set a policy"); err != nil {
			return nil, err
		}
		p := in.Body
		if p.Name != "" && p.Name != in.Name {
			return nil, invalid(fmt.Errorf("the policy name is %s in the path but %.70q in the body", in.Name, p.Name))
		}
		p.Name = in.Name
		if err := p.Validate(); err != nil {
			return nil, invalid(err)
		}
		if _, there := s.Settings.Policies.Find(p.Name); !there && len(s.Settings.Policies.All()) >= maxPolicies {
			return nil, invalid(fmt.Errorf("the limit of %d policies is reached: remove one first", maxPolicies))
		}
		return answer(p, s.Settings.Policies.Put(ctx, p.Name, p))
	})

	huma.Register(a, huma.Operation{
		OperationID: "remove-policy", Method: http.MethodDelete, Path: "/v1/policies/{name}", Summary: "Remove a policy",
		Description: "Returns the removed policy.",
	}, func(ctx context.Context, in *removing) (*document[migrate.Policy], error) {
		if err := requesterOf(ctx).mayManageAll("remove a policy"); err != nil {
			return nil, err
		}
		return removeSetting(ctx, s, "policy", in, s.Settings.Policies.Find, s.Settings.Policies.Remove)
	})

	huma.Register(a, huma.Operation{
		OperationID: "limits", Method: http.MethodGet, Path: "/v1/limits", Summary: "Get the concurrency and bandwidth limits",
	}, func(ctx context.Context, _ *struct{}) (*document[migrate.Limits], error) {
		limits, _ := s.Settings.Limits.Find("")
		return answer(limits, requesterOf(ctx).maySeeRules())
	})

	huma.Register(a, huma.Operation{
		OperationID: "set-limits", Method: http.MethodPut, Path: "/v1/limits", Summary: "Replace the concurrency and bandwidth limits",
		Description: "Omitted or zero fields mean unlimited. Migrations in progress are not affected.",
	}, func(ctx context.Context, in *struct{ Body migrate.Limits }) (*document[migrate.Limits], error) {
		note(ctx, "limits", in.Body)
		if err := requesterOf(ctx).mayManageAll("set limits"); err != nil {
			return nil, err
		}
		return answer(in.Body, s.Settings.Limits.Put(ctx, "", in.Body))
	})
}
