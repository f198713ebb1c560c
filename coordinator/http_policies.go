package coordinator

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
		OperationID: "policies", Method: http.MethodGet, Path: "/v1/policies", Summary: "All policies, by name",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Policies], error) {
		return answer(api.Policies{Policies: s.settings.Policies.All()}, requesterOf(ctx).maySeeRules())
	})

	huma.Register(a, huma.Operation{
		OperationID: "set-policy", Method: http.MethodPut, Path: "/v1/policies/{name}", Summary: "Set a policy",
		Description: "In the place of the one of that name. A migration that waits, and has not come under it, is refused at its turn if it does then.",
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
			return nil, invalid(fmt.Errorf("the path names the policy %s, and the body %.70q", in.Name, p.Name))
		}
		p.Name = in.Name
		if err := p.Validate(); err != nil {
			return nil, invalid(err)
		}
		if _, there := s.settings.Policies.Find(p.Name); !there && len(s.settings.Policies.All()) >= maxPolicies {
			return nil, invalid(fmt.Errorf("there are %d policies already", maxPolicies))
		}
		return answer(p, s.settings.Policies.Put(ctx, p.Name, p))
	})

	huma.Register(a, huma.Operation{
		OperationID: "remove-policy", Method: http.MethodDelete, Path: "/v1/policies/{name}", Summary: "Remove a policy",
		Description: "Answers with what it was.",
	}, func(ctx context.Context, in *removing) (*document[migrate.Policy], error) {
		if err := requesterOf(ctx).mayManageAll("remove a policy"); err != nil {
			return nil, err
		}
		return removeSetting(ctx, s, "policy", in, s.settings.Policies.Find, s.settings.Policies.Remove)
	})

	huma.Register(a, huma.Operation{
		OperationID: "limits", Method: http.MethodGet, Path: "/v1/limits", Summary: "How much may be under way at a time",
	}, func(ctx context.Context, _ *struct{}) (*document[migrate.Limits], error) {
		limits, _ := s.settings.Limits.Find("")
		return answer(limits, requesterOf(ctx).maySeeRules())
	})

	huma.Register(a, huma.Operation{
		OperationID: "set-limits", Method: http.MethodPut, Path: "/v1/limits", Summary: "Set the limits",
		Description: "What is left out, or 0, is no limit. Migrations that are under way go on as they are.",
	}, func(ctx context.Context, in *struct{ Body migrate.Limits }) (*document[migrate.Limits], error) {
		note(ctx, "limits", in.Body)
		if err := requesterOf(ctx).mayManageAll("set limits"); err != nil {
			return nil, err
		}
		return answer(in.Body, s.settings.Limits.Put(ctx, "", in.Body))
	})
}
