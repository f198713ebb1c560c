package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/network/nat"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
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

// open describes a workload. It returns the configuration for the worker.
func (s *Source) open(ctx context.Context, c engine.SourceConfig, found *sandbox.Found) (o *outgoing, _ engine.SourceConfig, err error) {
	if err := s.Managers.refuse(c.Options, nil, found.Prefix == migrate.ContainerPrefix); err != nil {
		return nil, c, blocked(err)
	}
	remembered, err := source.WorkloadDirectories(s.Managers.records(found.Manager, found.Name))
	if err != nil {
		return nil, c, err
	}
	options := c.Options // the worker adds them itself
	options.CarryDirectories = slices.Concat(options.CarryDirectories, remembered)
	o = &outgoing{migration: migration{managers: s.Managers, store: c.Save}, config: c}
	if o.sandbox, err = s.Managers.describe(ctx, found, options); err == nil {
		err = o.newSender()
	}
	if err != nil {
		return nil, c, blocked(err)
	}
	o.plan = planOf(o.sandbox)
	o.plan.Network = o.sandbox.Network
	o.plan.View, err = viewOf(o.sandbox, c.PID)
	o.sender.View, c.Options, c.Save = o.plan.View, engineOptions(c.Options, &o.sender.Setup.Workload), o.saveEngine
	return o, c, err
}

// describe reads the configuration of a running workload.
func (m *Managers) describe(ctx context.Context, f *sandbox.Found, o migrate.Options) (s *sandbox.Sandbox, err error) {
	ctx, cancel := withTimeout(ctx, managerTimeout)
	defer cancel()
	if s, err = m.gather(ctx, f, o.With); err != nil {
		return nil, err
	}
	err = m.each(s, func(manager sandbox.Manager, member *sandbox.Member) error {
		f := f
		if member != s.Main() {
			f = &sandbox.Found{PID: member.PID, Prefix: f.Prefix, Manager: member.Manager, Name: member.Name}
		}
		return manager.Describe(ctx, f, o, s, member)
	})
	if err != nil {
		return nil, err
	}
	return s, describeNetwork(s, f.PID)
}

// Inspect implements [engine.Sender].
func (s *Source) Inspect(ctx context.Context, c engine.SourceConfig) (engine.Inspection, error) {
	var o *outgoing
	var inWorker engine.SourceConfig
	found, err := s.selected(ctx, c)
	if found != nil {
		o, inWorker, err = s.open(ctx, c, found)
	}
	refusal, refused := errors.AsType[*engine.BlockedError](err)
	var in engine.Inspection
	switch {
	case refused:
		root, _ := source.Describe(c.PID) // it may have exited
		in, err = engine.Inspection{Tree: []migrate.Process{root}, Blockers: refusal.Blockers}, nil
	case found == nil:
		return s.inspectPlain(ctx, c)
	case err == nil:
		if in, err = o.sender.Inspect(ctx, inWorker); err == nil {
			err = o.review(ctx, &in, found)
		}
	}
	if found != nil && len(in.Tree) > 0 {
		in.Tree[0].Workload = found.Label()
	}
	return in, err
}

// Start implements [engine.Sender].
func (s *Source) Start(ctx context.Context, c engine.SourceConfig) (engine.Outgoing, error) {
	found, err := s.selected(ctx, c)
	if err != nil {
		return nil, err
	} else if found == nil {
		return s.Plain.Start(ctx, c)
	}
	o, inWorker, err := s.open(ctx, c, found)
	if err == nil {
		o.Outgoing, err = o.sender.Start(ctx, inWorker)
	}
	if err != nil {
		return nil, err
	}
	return o, nil
}

// Recover implements [engine.Sender].
func (s *Source) Recover(ctx context.Context, data json.RawMessage, save func(json.RawMessage) error) (engine.Outgoing, error) {
	stored, err := engine.DecodePlan[storedPlan](data)
	if err != nil || stored.Managed == nil {
		return s.Plain.Recover(ctx, data, save)
	}
	o := new(outgoing)
	o.recover(s.Managers, stored, save)
	if err := o.newSender(); err != nil {
		return nil, err
	}
	o.Outgoing, err = o.sender.Recover(ctx, stored.Engine, o.saveEngine)
	return o, err
}

// Sweep implements [engine.Source].
func (s *Source) Sweep(leaving []json.RawMessage, arriving []string) error {
	return s.Plain.Sweep(convert.Each(leaving, func(data json.RawMessage) json.RawMessage {
		if stored, _ := engine.DecodePlan[storedPlan](data); stored.Engine != nil { // the plain engine reports a bad plan
			return stored.Engine
		}
		return data
	}), arriving)
}

// An outgoing adds the host's and the manager's steps to a migration in a worker.
type outgoing struct {
	engine.Outgoing
	migration
	config engine.SourceConfig // zero after a recovery
	sender *worker.Sender

	retiring sync.Mutex
	retired  bool
}

func (o *outgoing) newSender() error {
	w, err := o.sandbox.Encode()
	main := o.sandbox.Main()
	setup := worker.SourceSetup{
		Workload: w, Upper: main.Upper, Streams: main.Streams, Records: o.managers.records(main.Manager, main.Name),
		CompanionStreams: make(map[int][][2]uint64), Provided: make(map[[2]uint64]string),
	}
	for _, m := range o.sandbox.Members {
		setup.CompanionStreams[m.PID] = m.Streams
		maps.Copy(setup.Provided, m.Provided)
	}
	o.sender = &worker.Sender{View: o.plan.View, Hooks: o, Preflights: &o.managers.preflights, Setup: setup}
	return err
}

// review adds the findings that need the managers or the host's network to a worker's inspection.
func (o *outgoing) review(ctx context.Context, in *engine.Inspection, found *sandbox.Found) error {
	c := o.config
	nameInHints(in.Blockers, c, found)
	nameInHints(in.Warnings, c, found)
	for _, m := range o.sandbox.Members {
		if in.Warnings = slices.Concat(m.Warnings, in.Warnings); in.Inventory != nil && m.Review != nil {
			in.Warnings = append(in.Warnings, m.Review(in.Inventory, c.Addresses)...)
		}
	}
	if in.Inventory == nil || !o.sandbox.Has("net") {
		return nil
	}
	var missing []netip.Addr
	in.Inventory.Addresses, missing = nat.ServiceAddresses(in.Inventory.Workload.Network, c.Addresses, c.Options.WithAddresses)
	for _, a := range missing {
		in.Blockers = append(in.Blockers, migrate.Findingf(migrate.CodeAddressMissing, "list the service addresses with migratectl address ls", "%v is not a service address of the source host", a))
	}
	in.Blockers = append(in.Blockers, source.CheckAddressesFree(in.Inventory.Addresses)...)
	left, err := o.managers.addressesLeftBehind(ctx, found, c.Addresses, in.Inventory.Addresses)
	in.Warnings = slices.Concat(in.Warnings, nat.Warnings(in.Inventory), left)
	return err
}

func (o *outgoing) Run(ctx context.Context, conn net.Conn, events engine.SourceEvents) error {
	err := eachAs(o.managers, o.sandbox, func(keeper sandbox.StateKeeper, _ int, m *sandbox.Member) error {
		if err := o.save(); err != nil {
			return err
		}
		return keeper.Suspend(ctx, m.Instance)
	})
	if err != nil {
		return err
	}
	return o.Outgoing.Run(ctx, conn, events)
}

func (o *outgoing) Resume(ctx context.Context) (engine.Resumed, error) {
	if err := o.plan.NAT.StopForwarding(); err != nil {
		return engine.Resumed{}, err
	}
	r, err := o.Outgoing.Resume(ctx)
	if err != nil {
		return r, err
	}
	ctx, cancel := withTimeout(context.WithoutCancel(ctx), managerTimeout)
	defer cancel()
	return r, eachAs(o.managers, o.sandbox, func(keeper sandbox.StateKeeper, _ int, m *sandbox.Member) error {
		return keeper.Continue(ctx, m.Instance)
	})
}

func (o *outgoing) ServeMemory(ctx context.Context, conn net.Conn) (migrate.PostCopy, error) {
	return o.Outgoing.(engine.MemoryServer).ServeMemory(ctx, conn)
}

func (o *outgoing) HandOver(ctx context.Context) (withheld bool, err error) {
	return o.Outgoing.(engine.MemoryServer).HandOver(ctx)
}

func (o *outgoing) Dispose(ctx context.Context) (lost string, err error) {
	if lost, err = o.Outgoing.Dispose(ctx); err != nil {
		return lost, err
	}
	o.plan.NAT.Forget()
	return lost, errors.Join(o.Retire(ctx), o.managers.each(o.sandbox, o.managers.noteDeparture))
}

// Retire has the managers remove the source's copy, once. It and the following methods implement [worker.SourceHooks].
func (o *outgoing) Retire(ctx context.Context) error {
	o.retiring.Lock()
	defer o.retiring.Unlock()
	if o.retired {
		return nil
	}
	if err := o.managers.remove(ctx, o.sandbox); err != nil {
		return fmt.Errorf("retiring the source's copy: %w", err)
	}
	o.retired = true
	return nil
}

func (o *outgoing) Capture(ctx context.Context) ([]byte, error) {
	states := make([]json.RawMessage, len(o.sandbox.Members))
	err := eachAs(o.managers, o.sandbox, func(keeper sandbox.StateKeeper, i int, m *sandbox.Member) (err error) {
		states[i], err = keeper.Capture(ctx, m)
		return err
	})
	if err != nil {
		return nil, blocked(err)
	}
	return json.Marshal(states)
}

func (o *outgoing) Translate(flows []forward.Flow) ([]image.Tracked, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.plan.NAT.Lookup(o.plan.Network.Addresses[0], flows, o.config.Addresses, o.config.Options.DropConnections)
}

func (o *outgoing) PlanForward(there []netip.Addr) error {
	return o.update(func() error { return o.plan.NAT.PlanForward(o.config.Migration, o.config.Addresses, there) })
}

func (o *outgoing) Forward() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.plan.NAT.StartForwarding(o.saveLocked)
}
