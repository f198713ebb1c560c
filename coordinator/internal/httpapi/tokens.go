package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
)

// maxTokens bounds the list of them, which has no pages.
const maxTokens = 1000

// byCertificate describes a request that no token may make.
var byCertificate = []map[string][]string{{"certificate": {}}}

// describeSecurity says in the OpenAPI document that each request takes one of the two.
func describeSecurity(description *huma.OpenAPI) {
	description.Components.SecuritySchemes = map[string]*huma.SecurityScheme{
		"certificate": {Type: "mutualTLS", Description: "A client certificate from the cluster CA, with a role and an optional scope. Accepted on a coordinator's http_port (default 7413)."},
		"token":       {Type: "http", Scheme: "bearer", Description: "A bearer token, with a role and an optional scope. Accepted on a coordinator's token_port, if configured."},
	}
	description.Security = []map[string][]string{{"certificate": {}}, {"token": {}}}
}

func (s *Server) registerTokens(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "tokens", Method: http.MethodGet, Path: "/v1/tokens", Summary: "List bearer tokens by name, without secrets",
	}, func(ctx context.Context, _ *struct{}) (*document[api.Tokens], error) {
		return answer(api.Tokens{Tokens: s.Tokens.All()}, requesterOf(ctx).mayManageAll("list tokens"))
	})

	huma.Register(a, huma.Operation{
		OperationID: "issue-token", Method: http.MethodPut, Path: "/v1/tokens/{name}", Summary: "Issue a bearer token",
		Description: "Replaces and revokes any token with the same name. The secret is returned only in this response. " +
			"Requires a client certificate, so that a token cannot extend its own lifetime.",
		Security: byCertificate,
	}, func(ctx context.Context, in *struct {
		Name string `path:"name" maxLength:"63"`
		Body api.TokenRequest
	},
	) (*document[api.IssuedToken], error) {
		note(ctx, "issued", in.Body)
		return answer(s.issueToken(ctx, in.Name, in.Body))
	})

	huma.Register(a, huma.Operation{
		OperationID: "revoke-token", Method: http.MethodDelete, Path: "/v1/tokens/{name}", Summary: "Revoke a bearer token",
		Description: "Closes the token's open streams and returns the revoked token.",
	}, func(ctx context.Context, in *removing) (*document[api.Token], error) {
		if err := requesterOf(ctx).mayManageAll("revoke a token"); err != nil {
			return nil, err
		}
		return removeSetting(ctx, s, "token", in, s.Tokens.Find, s.Tokens.Revoke)
	})
}

func (s *Server) issueToken(ctx context.Context, name string, r api.TokenRequest) (issued api.IssuedToken, err error) {
	who := requesterOf(ctx)
	if err := who.mayKeepSecrets("issue a token"); err != nil {
		return issued, err
	}
	if r.Lifetime > api.MaxTokenLifetime {
		return issued, invalid(fmt.Errorf("lifetime_ns: the maximum token lifetime is %d days", api.MaxTokenLifetime/(24*time.Hour)))
	}
	now := time.Now().UTC()
	issued.Token = api.Token{
		Name: name, Role: r.Role, Hosts: r.Hosts, Users: r.Users,
		By: who.name(), Created: now, Expires: now.Add(cmp.Or(r.Lifetime, api.DefaultTokenLifetime)),
	}
	if _, err := issued.Identity(); err != nil {
		return issued, invalid(err)
	}
	if _, there := s.Tokens.Find(name); !there && len(s.Tokens.All()) >= maxTokens {
		return issued, invalid(fmt.Errorf("the limit of %d tokens is reached: revoke expired tokens first", maxTokens))
	}
	issued.Secret, err = s.Tokens.Issue(ctx, issued.Token)
	return issued, err
}
