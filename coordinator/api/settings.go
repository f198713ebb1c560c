package api

import (
	"context"
	"net/http"
	"net/url"

	"github.com/pagurus-project/pagurus/migrate"
)

// Label gives a host labels in the place of all that it has.
func (c *Client) Label(ctx context.Context, host string, labels migrate.Labels) error {
	if labels == nil {
		labels = migrate.Labels{}
	}
	_, err := do[Labels](ctx, c, http.MethodPut, "/v1/hosts/"+url.PathEscape(host)+"/labels", Labels{Labels: labels})
	return err
}

// Policies lists them by name.
func (c *Client) Policies(ctx context.Context) ([]migrate.Policy, error) {
	list, err := do[Policies](ctx, c, http.MethodGet, "/v1/policies", nil)
	return list.Policies, err
}

// SetPolicy sets one in the place of that of its name.
func (c *Client) SetPolicy(ctx context.Context, p migrate.Policy) error {
	_, err := do[migrate.Policy](ctx, c, http.MethodPut, "/v1/policies/"+url.PathEscape(p.Name), p)
	return err
}

// RemovePolicy returns what it was; see CodeNotFound.
func (c *Client) RemovePolicy(ctx context.Context, name string) (migrate.Policy, error) {
	return do[migrate.Policy](ctx, c, http.MethodDelete, "/v1/policies/"+url.PathEscape(name), nil)
}

// Limits returns how much may be under way at a time.
func (c *Client) Limits(ctx context.Context) (migrate.Limits, error) {
	return do[migrate.Limits](ctx, c, http.MethodGet, "/v1/limits", nil)
}

// SetLimits sets all of them.
func (c *Client) SetLimits(ctx context.Context, l migrate.Limits) error {
	_, err := do[migrate.Limits](ctx, c, http.MethodPut, "/v1/limits", l)
	return err
}

// Drains lists them by host.
func (c *Client) Drains(ctx context.Context) ([]migrate.Drain, error) {
	list, err := do[Drains](ctx, c, http.MethodGet, "/v1/drains", nil)
	return list.Drains, err
}

// Drain has a host emptied, and returns as soon as that is written down.
func (c *Client) Drain(ctx context.Context, host string, req DrainRequest) (migrate.Drain, error) {
	return do[migrate.Drain](ctx, c, http.MethodPut, "/v1/drains/"+url.PathEscape(host), req)
}

// PlanDrain returns what a drain would do with each tree. It touches no process.
func (c *Client) PlanDrain(ctx context.Context, host string, req DrainRequest) (DrainPlan, error) {
	return do[DrainPlan](ctx, c, http.MethodPost, "/v1/drains/"+url.PathEscape(host)+"/plan", req)
}

// DrainOf returns the drain of a host; see CodeNotFound.
func (c *Client) DrainOf(ctx context.Context, host string) (migrate.Drain, error) {
	return do[migrate.Drain](ctx, c, http.MethodGet, "/v1/drains/"+url.PathEscape(host), nil)
}

// Undrain lets processes move to a host again, and returns its drain as it was last; without an ID if it had none.
func (c *Client) Undrain(ctx context.Context, host string) (migrate.Drain, error) {
	return do[migrate.Drain](ctx, c, http.MethodDelete, "/v1/drains/"+url.PathEscape(host), nil)
}
