package agent

import (
	"context"

	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// openRelays goes on with the streams that an earlier agent has relayed.
func (a *Agent) openRelays() (err error) {
	a.relays, err = relay.Open(relay.Config{
		Host: a.config.Host, Address: a.around.PageAddress, Dial: a.around.Dial, Journal: a.journal, Group: a.config.Streams,
		Patience: a.timing.Relayed, Pause: a.timing.pause, Logger: a.logger,
	})
	if err != nil {
		return err
	}
	a.closeLast("streams", a.relays.Close)
	return nil
}

// settleRelays undoes what was prepared for migrations of which nothing is known any more.
func (a *Agent) settleRelays() {
	for _, migration := range a.relays.Undecided() {
		a.mu.Lock()
		s := a.known[migration]
		a.mu.Unlock()
		if s == nil || s.is().Phase == phaseOver {
			a.relays.Abort(migration)
		}
	}
}

// unreachableHomes reports hosts from which streams would be relayed to a process here, and that do not answer.
func (a *Agent) unreachableHomes(ctx context.Context, inventory *image.Image) (blockers []migrate.Finding) {
	known := make(map[string]bool)
	for _, r := range inventory.Relays() {
		if known[r.Host] {
			continue
		}
		known[r.Host] = true
		if err := a.relays.Reach(ctx, *r); err != nil {
			blockers = append(blockers, migrate.Findingf(migrate.CodeHostDown, "allow traffic to that agent's page_port, or redirect output to a log with --stdio detach",
				"standard streams must be relayed to %s, but its agent cannot be reached from %s: %v", r.Host, a.config.Host, err))
		}
	}
	return blockers
}
