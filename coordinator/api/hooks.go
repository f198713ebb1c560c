package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/pagurus-project/pagurus/migrate"
)

// Hooks is the answer to GET /v1/hooks.
type Hooks struct {
	Hooks []migrate.Hook `json:"hooks"`
}

// Deliveries is the answer to GET /v1/deliveries.
type Deliveries struct {
	Migrations []migrate.HookLog `json:"migrations"`
}

// Hooks lists them by name, without their secrets.
func (c *Client) Hooks(ctx context.Context) ([]migrate.Hook, error) {
	list, err := do[Hooks](ctx, c, http.MethodGet, "/v1/hooks", nil)
	return list.Hooks, err
}

// SetHook sets one in the place of that of its name, and returns it with its defaults.
func (c *Client) SetHook(ctx context.Context, h migrate.Hook) (migrate.Hook, error) {
	return do[migrate.Hook](ctx, c, http.MethodPut, "/v1/hooks/"+url.PathEscape(h.Name), h)
}

// RemoveHook returns what it was; see CodeNotFound.
func (c *Client) RemoveHook(ctx context.Context, name string) (migrate.Hook, error) {
	return do[migrate.Hook](ctx, c, http.MethodDelete, "/v1/hooks/"+url.PathEscape(name), nil)
}

// Deliveries returns what hooks were told of the last migrations, 1 to 1,000 of them, the newest first. migration and hook narrow that
// unless they are empty.
func (c *Client) Deliveries(ctx context.Context, migration, hook string, limit int) ([]migrate.HookLog, error) {
	query := url.Values{"migration": {migration}, "hook": {hook}, "limit": {strconv.Itoa(limit)}}
	list, err := do[Deliveries](ctx, c, http.MethodGet, "/v1/deliveries?"+query.Encode(), nil)
	return list.Migrations, err
}
