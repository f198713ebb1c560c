package api

import (
	"context"
	"net/http"

	"github.com/pagurus-project/pagurus/trust"
)

// Identity is the caller's name, role and scope.
type Identity struct {
	Name  string     `json:"name"`
	Role  trust.Role `json:"role" enum:"operator,viewer,agent,coordinator"`
	Hosts []string   `json:"hosts,omitempty" doc:"Hosts that the caller is restricted to; * is a wildcard. Empty means all"`
	Users []uint32   `json:"users,omitempty" doc:"UIDs that the caller is restricted to. Empty means all"`
}

// Identity returns the identity that the coordinator derives from the client's credentials.
func (c *Client) Identity(ctx context.Context) (Identity, error) {
	return do[Identity](ctx, c, http.MethodGet, "/v1/identity", nil)
}
