package fleet

import (
	"cmp"
	"context"

	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Forwarding counts the connections that a host forwards and the streams that it relays for migrated processes.
// Its errors are those of [Fleet.ProcessesOf].
func (f *Fleet) Forwarding(ctx context.Context, host string) (connections, streams int, err error) {
	if err := f.Has(host); err != nil {
		return 0, 0, err
	}
	agents := f.agents(func(name string) bool { return name == host })
	errs := f.ask(ctx, agents, listPatience, func(ctx context.Context, _ int, agent migratev1.AgentClient) error {
		resp, err := agent.ListGuests(ctx, &migratev1.ListGuestsRequest{})
		for _, p := range resp.GetPassed() {
			connections += len(p.GetConnections())
		}
		for _, r := range resp.GetRelayed() {
			streams += int(r.GetStreams())
		}
		return err
	})
	if err := cmp.Or(errs...); err != nil {
		return 0, 0, &SilentError{host, err}
	}
	return connections, streams, nil
}
