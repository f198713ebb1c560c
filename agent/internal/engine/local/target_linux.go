package local

import (
	"context"
	"encoding/json"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// Target is an [engine.Target] and an [engine.MemoryFetcher].
type Target struct {
	*target.Host
	Managed *target.Managed // nil except in a worker
}

// Reserve implements [engine.Receiver].
func (t Target) Reserve(ctx context.Context, c engine.TargetConfig) (in engine.Incoming, blockers, warnings []migrate.Finding, err error) {
	config := target.Config{
		Migration: c.Migration, Inventory: c.Inventory, InventoryRead: c.InventoryRead, Options: c.Options, Managed: t.Managed, Save: saver[target.Plan](c.Save),
	}
	if c.Relays != nil {
		config.Entrance = entrance{c.Relays, c.Migration}
	}
	s, blockers, warnings, err := t.Host.Reserve(ctx, config)
	if err != nil || s == nil {
		return nil, blockers, warnings, err
	}
	return Incoming{s}, blockers, warnings, nil
}

// Recover implements [engine.Receiver].
func (t Target) Recover(ctx context.Context, plan json.RawMessage, save func(json.RawMessage) error) (engine.Incoming, error) {
	p, err := engine.DecodePlan[target.Plan](plan)
	if err != nil {
		return nil, err
	}
	s, err := t.Host.Recover(ctx, p, saver[target.Plan](save))
	if err != nil {
		return nil, err
	}
	return Incoming{s}, nil
}

// Incoming is the [engine.Incoming] that a Target returns.
type Incoming struct{ *target.Shell }

// Commit implements [engine.Incoming].
func (i Incoming) Commit(ctx context.Context, announce func()) (engine.Ran, error) {
	r, err := i.Shell.Commit(ctx, announce)
	return engine.Ran(r), err
}

// An entrance registers the relayed streams of one migration.
type entrance struct {
	*relay.Host
	migration string
}

func (e entrance) Enter(r image.Relay, end int) error { return e.Host.Enter(e.migration, r, end) }

func (e entrance) EnterLife(r image.Relay, pid int, users []uint32) error {
	return e.Host.EnterLife(e.migration, r, pid, users)
}
