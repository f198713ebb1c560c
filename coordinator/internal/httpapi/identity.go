package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/trust"
)

func registerIdentity(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "identity", Method: http.MethodGet, Path: "/v1/identity", Summary: "Get the caller's name, role and scope",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Identity], error) {
		caller := requesterOf(ctx)
		id := api.Identity{Name: caller.Name, Role: caller.Role, Hosts: caller.Scope.Hosts(), Users: caller.Scope.UIDs()}
		if caller.Role == trust.RoleAgent {
			id.Hosts = []string{caller.Name}
		}
		return answer(id, nil)
	})
}
