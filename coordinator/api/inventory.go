package api

import (
	"context"
	"net/http"
	"net/url"

	"github.com/pagurus-project/pagurus/migrate"
)

// HostDetails are all that is known of one host.
type HostDetails struct {
	migrate.Host
	Capabilities *migrate.Capabilities `json:"capabilities,omitempty" doc:"Omitted if the agent is unreachable or too old to report capabilities"`
}

// HostCheckRequest asks of the processes of a host whether each could move.
type HostCheckRequest struct {
	To      string          `json:"to,omitempty" maxLength:"63" doc:"Destination host, or any. If omitted, only the source is checked"`
	Require migrate.Labels  `json:"require,omitempty" doc:"Labels that the destination must have"`
	Options migrate.Options `json:"options,omitzero"`
	After   int             `json:"after,omitempty" minimum:"0" maximum:"2147483647" doc:"Return only processes with a higher PID"`
	Limit   int             `json:"limit,omitempty" minimum:"0" maximum:"100" doc:"Maximum number of processes; default 20"`
}

// DefaultCheckLimit keeps an answer within seconds.
const DefaultCheckLimit = 20

// A CheckedProcess is a process with what a check says of the tree below it.
type CheckedProcess struct {
	migrate.Process
	Movable  bool              `json:"movable"`
	Blockers []migrate.Finding `json:"blockers"`
	Warnings []migrate.Finding `json:"warnings"`
	Policies []string          `json:"policies,omitempty" doc:"Names of the matching policies"`
}

// CheckedProcesses is a list of them by PID.
type CheckedProcesses struct {
	Processes []CheckedProcess `json:"processes"`
	Next      int              `json:"next,omitempty" doc:"Value of after for the next page; omitted on the last page"`
}

// Host returns one host; see CodeNotFound.
func (c *Client) Host(ctx context.Context, name string) (HostDetails, error) {
	return do[HostDetails](ctx, c, http.MethodGet, "/v1/hosts/"+url.PathEscape(name), nil)
}

// CheckHost checks the processes of a host, in as many requests as that takes. Each is stopped for a moment.
func (c *Client) CheckHost(ctx context.Context, host string, req HostCheckRequest) ([]CheckedProcess, error) {
	for all := []CheckedProcess{}; ; {
		page, err := do[CheckedProcesses](ctx, c, http.MethodPost, "/v1/hosts/"+url.PathEscape(host)+"/check", req)
		if all = append(all, page.Processes...); err != nil || page.Next == 0 {
			return all, err
		}
		req.After = page.Next
	}
}
