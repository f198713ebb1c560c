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
	"github.com/pagurus-project/pagurus/migrate"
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
	return engine.Inspection(*in), nil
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
