package api

import (
	"context"
	"net/http"
	"net/url"

	"github.com/pagurus-project/pagurus/migrate"
)

// A Path is the result of connecting from one agent to the page port of another.
type Path struct {
	From     string            `json:"from"`
	To       string            `json:"to"`
	Blockers []migrate.Finding `json:"blockers,omitempty" doc:"Why the connection failed"`
	Untested string            `json:"untested,omitempty" doc:"Why the path could not be tested"`
}

// Paths are the tested paths between one host and its peers.
type Paths struct {
	Peers int    `json:"peers" doc:"Number of other live hosts; at most 16 are tested"`
	Paths []Path `json:"paths"`
}

// Paths tests the connections between a host and its peers, in both directions.
func (c *Client) Paths(ctx context.Context, host string) (Paths, error) {
	return do[Paths](ctx, c, http.MethodGet, "/v1/hosts/"+url.PathEscape(host)+"/paths", nil)
}
