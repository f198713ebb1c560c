package workload

import (
	"context"
	"encoding/json"
	"errors"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/group"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// Source is the host's [engine.Source].
type Source struct {
	Plain    engine.Source
	Managers *Managers
}

// selected returns nil for a process that migrates as a plain tree.
func (s *Source) selected(ctx context.Context, c engine.SourceConfig) (*sandbox.Found, error) {
	if c.Checkpoint {
		return nil, nil
	}
	found, err := s.Managers.find(ctx, func(ctx context.Context, f sandbox.Finder) (*sandbox.Found, error) {
		return f.Select(ctx, c.PID, c.Options.Workloads)
	})
	return found, blocked(err)
}

// blocked turns a manager's error into an [engine.BlockedError].
func blocked(err error) error {
	if err == nil {
		return nil
	}
	return local.Blocked(sandbox.Blockers(err))
}

// Inspect implements [engine.Sender].
func (s *Source) Inspect(ctx context.Context, c engine.SourceConfig) (engine.Inspection, error) {
	var d *departure
	found, err := s.selected(ctx, c)
	if found != nil && c.Storage.CanRelay {
		return engine.Inspection{NeedsRelay: true}, nil
	} else if found != nil {
		d, err = s.Managers.open(ctx, c, found)
	}
	refusal, refused := errors.AsType[*engine.BlockedError](err)
	switch {
	case refused:
		root, _ := source.Describe(c.PID) // it may have exited
		if found != nil {
			root.Workload = found.Label()
		}
		return engine.Inspection{Tree: []migrate.Process{root}, Blockers: refusal.Blockers}, nil
	case found == nil:
		return s.inspectPlain(ctx, c)
	case err != nil:
		return engine.Inspection{}, err
	}
	return d.inspect(ctx)
}

// Start implements [engine.Sender].
func (s *Source) Start(ctx context.Context, c engine.SourceConfig) (engine.Outgoing, error) {
	found, err := s.selected(ctx, c)
	if err != nil {
		return nil, err
	} else if found == nil {
		return s.Plain.Start(ctx, c)
	}
	d, err := s.Managers.open(ctx, c, found)
	if err != nil {
		return nil, err
	}
	return d.start(ctx)
}

// Recover implements [engine.Sender].
func (s *Source) Recover(ctx context.Context, data json.RawMessage, save func(json.RawMessage) error) (engine.Outgoing, error) {
	plans := plansIn(data)
	d := &departure{group: group.NewOutgoing(len(plans), nil)}
	for i, save := range group.Savers(plans, save) {
		if plans[i] == nil { // nothing was done to it
			continue
		}
		stored, err := engine.DecodePlan[storedPlan](plans[i])
		if err != nil || stored.Managed == nil {
			return s.Plain.Recover(ctx, data, save)
		}
		o := new(outgoing)
		if err := errors.Join(o.recover(s.Managers, stored, save), o.newSender(nil)); err != nil {
			return nil, err
		}
		if o.Outgoing, err = o.sender.Recover(ctx, stored.Engine, o.saveEngine); err != nil {
			return nil, err
		}
		d.members = append(d.members, o)
	}
	return d.whole(), nil
}

// Sweep implements [engine.Source].
func (s *Source) Sweep(leaving []json.RawMessage, arriving []string) error {
	var plans []json.RawMessage
	for _, data := range leaving {
		for _, plan := range plansIn(data) {
			if stored, _ := engine.DecodePlan[storedPlan](plan); stored.Engine != nil { // the plain engine reports a bad plan
				plans = append(plans, stored.Engine)
			} else if plan != nil {
				plans = append(plans, plan)
			}
		}
	}
	var members []string
	for _, migration := range arriving {
		ids, err := s.Managers.memberIDs(migration)
		if members = append(members, ids...); err != nil {
			return err
		}
	}
	return s.Plain.Sweep(plans, members)
}
