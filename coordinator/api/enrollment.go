package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/pagurus-project/pagurus/trust"
)

// The default and maximum validity of a join token.
const (
	DefaultJoinTokenLifetime = 15 * time.Minute
	MaxJoinTokenLifetime     = 24 * time.Hour
)

// Error codes of enrollment and removal.
const (
	CodeNoIssuer  = "no-issuer"   // no reachable coordinator has the CA key
	CodeHostInUse = "host-in-use" // the cluster still depends on the host
)

// JoinTokenRequest asks for a token with which one host can join.
type JoinTokenRequest struct {
	Role     trust.Role    `json:"role,omitempty" enum:"agent,operator,coordinator" doc:"Role of the new host; each includes the ones before it. Default agent"`
	Lifetime time.Duration `json:"lifetime_ns,omitempty" minimum:"0" doc:"Validity period; default 15 minutes, maximum 24 hours"`
}

// A JoinToken describes a token without its secret.
type JoinToken struct {
	ID      string     `json:"id"`
	Role    trust.Role `json:"role" enum:"agent,operator,coordinator"`
	By      string     `json:"by" doc:"Operator that created the token"`
	Expires time.Time  `json:"expires"`
	UsedBy  string     `json:"used_by,omitempty" doc:"Host that joined with the token"`
}

// An IssuedJoinToken has the arguments of "migratectl join".
type IssuedJoinToken struct {
	JoinToken
	Secret  string `json:"token" doc:"The token. The coordinators store only its hash"`
	Address string `json:"address" doc:"Address at which hosts can join"`
}

// JoinTokens is a list of join tokens in order of expiry.
type JoinTokens struct {
	Tokens []JoinToken `json:"tokens"`
}

// A RemovedHost is a host whose certificates are revoked.
type RemovedHost struct {
	Name string `json:"name"`
}

// CreateJoinToken creates a single-use token; see CodeNoIssuer.
func (c *Client) CreateJoinToken(ctx context.Context, req JoinTokenRequest) (IssuedJoinToken, error) {
	return do[IssuedJoinToken](ctx, c, http.MethodPost, "/v1/join-tokens", req)
}

// JoinTokens lists the join tokens.
func (c *Client) JoinTokens(ctx context.Context) (JoinTokens, error) {
	return do[JoinTokens](ctx, c, http.MethodGet, "/v1/join-tokens", nil)
}

// RevokeJoinToken deletes a join token by its ID.
func (c *Client) RevokeJoinToken(ctx context.Context, id string) (JoinToken, error) {
	return do[JoinToken](ctx, c, http.MethodDelete, "/v1/join-tokens/"+url.PathEscape(id), nil)
}

// RemoveHost removes a host and revokes its certificates. force overrides CodeHostInUse and CodeNotFound.
func (c *Client) RemoveHost(ctx context.Context, name string, force bool) (RemovedHost, error) {
	return do[RemovedHost](ctx, c, http.MethodDelete, fmt.Sprintf("/v1/hosts/%s?force=%t", url.PathEscape(name), force), nil)
}
