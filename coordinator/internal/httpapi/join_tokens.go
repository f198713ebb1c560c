package httpapi

import (
	"context"
	"errors"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/internal/enrollment"
)

func (s *Server) registerJoinTokens(a huma.API) {
	huma.Register(a, huma.Operation{
		OperationID: "create-join-token", Method: http.MethodPost, Path: "/v1/join-tokens", Summary: "Create a join token",
		Description: "The token lets one host enroll with migratectl join. It is returned only in this response.", Security: byCertificate,
	}, func(ctx context.Context, in *struct{ Body api.JoinTokenRequest }) (*document[api.IssuedJoinToken], error) {
		who := requesterOf(ctx)
		if err := who.mayKeepSecrets("create a join token"); err != nil {
			return nil, err
		}
		if in.Body.Lifetime > api.MaxJoinTokenLifetime {
			return nil, invalid(errors.New("lifetime_ns: the maximum lifetime of a join token is 24 hours"))
		}
		issued, err := s.Enrollment.CreateToken(ctx, who.Name, in.Body)
		if errors.Is(err, enrollment.ErrNoIssuer) {
			return nil, newProblem(http.StatusConflict, api.CodeNoIssuer, err.Error())
		}
		note(ctx, "issued", issued.JoinToken)
		return answer(issued, err)
	})

	huma.Register(a, huma.Operation{
		OperationID: "join-tokens", Method: http.MethodGet, Path: "/v1/join-tokens", Summary: "List join tokens, without secrets",
	}, func(ctx context.Context, _ *struct{}) (*document[api.JoinTokens], error) {
		return answer(api.JoinTokens{Tokens: s.Enrollment.Tokens()}, requesterOf(ctx).mayManageAll("list join tokens"))
	})

	huma.Register(a, huma.Operation{
		OperationID: "revoke-join-token", Method: http.MethodDelete, Path: "/v1/join-tokens/{name}", Summary: "Revoke a join token by its ID",
	}, func(ctx context.Context, in *removing) (*document[api.JoinToken], error) {
		if err := requesterOf(ctx).mayManageAll("revoke a join token"); err != nil {
			return nil, err
		}
		return removeSetting(ctx, s, "join token", in, s.Enrollment.Token, s.Enrollment.RevokeToken)
	})
}
