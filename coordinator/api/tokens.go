package api

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/pagurus-project/pagurus/trust"
)

// How long a token is valid if nothing is said, and at most.
const (
	DefaultTokenLifetime = 30 * 24 * time.Hour
	MaxTokenLifetime     = 366 * 24 * time.Hour
)

// TokenRequest asks for a bearer token, which can do what a certificate of that role and scope can.
type TokenRequest struct {
	Role     trust.Role    `json:"role" enum:"operator,viewer"`
	Hosts    []string      `json:"hosts,omitempty" maxItems:"100" doc:"Hosts that the token may access; * is a wildcard. Empty means all"`
	Users    []uint32      `json:"users,omitempty" maxItems:"100" doc:"UIDs whose processes the token may access. Empty means all"`
	Lifetime time.Duration `json:"lifetime_ns,omitempty" minimum:"0" doc:"Validity period; default 30 days, maximum 366 days"`
}

// A Token is what is known of one, which does not let anybody in.
type Token struct {
	Name    string     `json:"name"`
	Role    trust.Role `json:"role" enum:"operator,viewer"`
	Hosts   []string   `json:"hosts,omitempty" doc:"Hosts that the token is restricted to"`
	Users   []uint32   `json:"users,omitempty" doc:"UIDs that the token is restricted to"`
	By      string     `json:"by" doc:"Identity that issued the token"`
	Created time.Time  `json:"created"`
	Expires time.Time  `json:"expires"`
}

// Identity is who its bearer is taken for. The error is of a name or a host that cannot be.
func (t Token) Identity() (trust.Identity, error) {
	scope, err := trust.NewScope(t.Hosts, t.Users)
	if err != nil {
		return trust.Identity{}, err
	}
	id := trust.Identity{Role: t.Role, Name: t.Name, Scope: scope}
	return id, id.Validate()
}

// An IssuedToken has the secret, which is told this once.
type IssuedToken struct {
	Token
	Secret string `json:"secret" doc:"Value for the Authorization: Bearer header. The coordinators store only its hash"`
}

// Tokens is a list of tokens by name, the expired ones too.
type Tokens struct {
	Tokens []Token `json:"tokens"`
}

// IssueToken makes a token, in the place of the one of that name.
func (c *Client) IssueToken(ctx context.Context, name string, req TokenRequest) (IssuedToken, error) {
	return do[IssuedToken](ctx, c, http.MethodPut, "/v1/tokens/"+url.PathEscape(name), req)
}

// Tokens lists them by name.
func (c *Client) Tokens(ctx context.Context) ([]Token, error) {
	list, err := do[Tokens](ctx, c, http.MethodGet, "/v1/tokens", nil)
	return list.Tokens, err
}

// RevokeToken returns what it was; see CodeNotFound.
func (c *Client) RevokeToken(ctx context.Context, name string) (Token, error) {
	return do[Token](ctx, c, http.MethodDelete, "/v1/tokens/"+url.PathEscape(name), nil)
}
