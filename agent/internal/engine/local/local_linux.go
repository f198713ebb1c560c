// Package local implements the engine contract in the calling process, by adapting packages migrate/source and migrate/target.
package local

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/relay"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/tcprepair/hold"
)

// Source is an [engine.Source].
type Source struct{ Host *source.Host }

var _ engine.MemoryServer = outgoing{}

// Inspect implements [engine.Sender].
func (s Source) Inspect(ctx context.Context, c engine.SourceConfig) (engine.Inspection, error) {
	in, err := s.Host.Inspect(ctx, sourceConfig(c))
	if err != nil {
		return engine.Inspection{}, err
	}
	return engine.Inspection{Tree: in.Tree, Blockers: in.Blockers, Warnings: in.Warnings, Objects: in.Objects, Inventory: in.Inventory}, nil
}

// Start implements [engine.Sender].
func (s Source) Start(ctx context.Context, c engine.SourceConfig) (engine.Outgoing, error) {
	return adapt(s.Host.Start(ctx, sourceConfig(c)))
}

// Recover implements [engine.Sender].
func (s Source) Recover(ctx context.Context, plan json.RawMessage, save func(json.RawMessage) error) (engine.Outgoing, error) {
	p, err := engine.DecodePlan[source.Plan](plan)
	if err != nil {
		return nil, err
	}
	return adapt(s.Host.Recover(ctx, p, saver[source.Plan](save)))
}

// Sweep removes the packet holds that no unfinished migration owns.
func (s Source) Sweep(leaving []json.RawMessage, arriving []string) error {
	var keep []string
	for _, migration := range arriving {
		keep = append(keep, target.HoldName(migration))
	}
	for _, plan := range leaving {
		p, err := engine.DecodePlan[source.Plan](plan)
		if err != nil {
			return err
		}
		keep = append(keep, p.Hold, p.StayingHold)
	}
	names, err := hold.Names()
	for _, name := range names {
		if !slices.Contains(keep, name) {
			err = errors.Join(err, hold.Remove(name))
		}
	}
	return err
}

func sourceConfig(c engine.SourceConfig) source.Config {
	config := source.Config{
		Migration: c.Migration, Epoch: c.Epoch, PID: c.PID, Options: c.Options,
		Addresses: c.Addresses, Checkpoint: c.Checkpoint, Live: c.Live, AwaitFreeze: c.AwaitFreeze, Save: saver[source.Plan](c.Save),
	}
	if c.Relays != nil { // a nil pointer would make a non-nil interface
		config.Relays = c.Relays
	}
	return config
}

func saver[P json.Marshaler](save func(json.RawMessage) error) func(P) error {
	return func(p P) error {
		data, err := p.MarshalJSON() // json.Marshal would scan the output again, during the freeze
		if err != nil {
			return fmt.Errorf("encoding the undo journal: %w", err)
		}
		return save(data)
	}
}

// Blocked returns the error that the engine gives for blockers.
func Blocked(blockers []migrate.Finding) error {
	return convertError(&source.BlockedError{Blockers: blockers})
}

func convertError(err error) error {
	if blocked, ok := errors.AsType[*source.BlockedError](err); ok {
		return engine.Blocked(blocked.Blockers, err)
	}
	return err
}

func adapt(m *source.Migration, err error) (engine.Outgoing, error) {
	if err != nil {
		return nil, convertError(err)
	}
	return outgoing{m}, nil
}

type outgoing struct{ *source.Migration }

func (o outgoing) Run(ctx context.Context, conn net.Conn, e engine.SourceEvents) error {
	return convertError(o.Migration.Run(ctx, conn, events{e}))
}

func (o outgoing) Measured() migrate.Measured { return measured(o.Migration.Measured()) }

func (o outgoing) Resume(ctx context.Context) (engine.Resumed, error) {
	r, err := o.Migration.Resume(ctx)
	return engine.Resumed(r), err
}

type events struct{ engine.SourceEvents }

func (e events) Promise(m source.Measured) error { return e.SourceEvents.Promise(measured(m)) }

func measured(m source.Measured) migrate.Measured {
	return migrate.Measured{
		Rounds: m.Rounds, PhasesMS: m.PhasesMS, DowntimeMS: migrate.Milliseconds(m.Downtime), Bytes: m.Bytes, WireBytes: m.WireBytes,
	}
}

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

// Release implements [engine.Incoming].
func (i Incoming) Release(ctx context.Context) error {
	if err := i.Shell.Release(ctx); !errors.Is(err, target.ErrThawed) {
		return err
	}
	return engine.ErrThawed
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
