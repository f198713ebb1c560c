package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/nat"
	"github.com/pagurus-project/pagurus/agent/internal/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
	"github.com/pagurus-project/pagurus/tcprepair/forward"
)

// managedSource migrates containers and units, and leaves all else to the plain engine.
type managedSource struct {
	Source
	*managers
}

// find returns nil for a process that migrates as a plain tree. A unit is migrated as such only on request.
func (managedSource) find(ctx context.Context, c SourceConfig) (*workload.Found, []migrate.Finding) {
	if c.Checkpoint {
		return nil, nil
	}
	ctx, cancel := withManagerTimeout(ctx, labelTimeout)
	defer cancel()
	found, err := workload.ContainerOf(ctx, c.PID)
	if found == nil && err == nil && len(c.Options.Workloads) > 0 {
		if found, err = workload.UnitOf(c.PID); found != nil && !migrate.MatchesWorkload(c.Options.Workloads, found.Label()) {
			return nil, nil
		}
	}
	if err != nil {
		return nil, []migrate.Finding{workload.Blocker(err)}
	}
	return found, nil
}

// open describes a workload and starts its worker.
func (s managedSource) open(ctx context.Context, c SourceConfig, found *workload.Found) (*managedOutgoing, *workload.Description, []migrate.Finding, error) {
	if blockers := s.refuse(c.Options, nil); len(blockers) > 0 {
		return nil, nil, blockers, nil
	}
	ctx, cancel := withManagerTimeout(ctx, managerTimeout)
	defer cancel()
	remembered, err := source.WorkloadDirectories(s.recordsOf(found.Manager, found.Name))
	if err != nil {
		return nil, nil, nil, err
	}
	options := c.Options // the worker adds them itself
	options.CarryDirectories = slices.Concat(options.CarryDirectories, remembered)
	d, err := s.Describe(ctx, found, options)
	if err != nil {
		return nil, nil, []migrate.Finding{workload.Blocker(err)}, nil
	}
	o := &managedOutgoing{managed: managed{managers: s.managers, store: c.Save}, config: c}
	o.plan = managedPlan{Instance: d.Instance, Network: d.Workload.Network}
	if o.plan.View, err = worker.ViewOf(c.PID, &d.Workload); err == nil {
		err = o.start()
	}
	return o, d, nil, err
}

func (s managedSource) Inspect(ctx context.Context, c SourceConfig) (Inspection, error) {
	found, blockers := s.find(ctx, c)
	if len(blockers) > 0 {
		root, _ := source.Describe(c.PID) // it may have exited
		return Inspection{Tree: []migrate.Process{root}, Blockers: blockers}, nil
	}
	if found == nil {
		return s.inspectPlain(ctx, c)
	}
	o, d, blockers, err := s.open(ctx, c, found)
	if err != nil || len(blockers) > 0 {
		root, _ := source.Describe(c.PID) // it may have exited
		root.Workload = found.Label()
		return Inspection{Tree: []migrate.Process{root}, Blockers: blockers}, err
	}
	defer o.worker.Close(ctx)
	in, err := worker.Inspect.Call(ctx, o.worker, o.arguments(d))
	if err != nil {
		return Inspection{}, err
	}
	s.preflights.Put(c.PID, in.Preflight)
	for i, fd := range in.FDs {
		in.Objects[i].FD = &fd
	}
	if len(in.Tree) > 0 {
		in.Tree[0].Workload = found.Label()
	}
	out := Inspection{Tree: in.Tree, Blockers: in.Blockers, Warnings: append(d.Warnings, in.Warnings...), Objects: in.Objects}
	if in.Inventory == nil {
		return out, nil
	}
	if out.Inventory, err = image.Decode(in.Inventory, nil); err != nil {
		return out, err
	}
	out.Warnings = append(out.Warnings, d.BootWarnings(out.Inventory, c.Addresses)...)
	if d.Workload.Has("net") {
		var missing []netip.Addr
		out.Inventory.Addresses, missing = nat.ServiceAddresses(out.Inventory.Workload.Network, c.Addresses, c.Options.WithAddresses)
		for _, a := range missing {
			out.Blockers = append(out.Blockers, migrate.Findingf(migrate.CodeAddressMissing, "list the service addresses with migratectl address ls", "%v is not a service address of the source host", a))
		}
		out.Blockers = append(out.Blockers, source.CheckAddressesFree(out.Inventory.Addresses)...)
		out.Warnings = append(out.Warnings, nat.Warnings(out.Inventory)...)
		left, err := addressesLeftBehind(ctx, found, c.Addresses, out.Inventory.Addresses)
		if err != nil {
			return out, err
		}
		out.Warnings = append(out.Warnings, left...)
	}
	return out, nil
}

func (s managedSource) Start(ctx context.Context, c SourceConfig) (Outgoing, error) {
	found, blockers := s.find(ctx, c)
	if len(blockers) > 0 {
		return nil, blockedOf(&source.BlockedError{Blockers: blockers})
	}
	if found == nil {
		return s.Source.Start(ctx, c)
	}
	o, d, blockers, err := s.open(ctx, c, found)
	if len(blockers) > 0 {
		err = &source.BlockedError{Blockers: blockers}
	}
	if err != nil {
		return nil, blockedOf(err)
	}
	arguments := o.arguments(d)
	arguments.Preflight = s.preflights.Take(c.PID)
	if _, err := worker.Begin.Call(ctx, o.worker, arguments); err != nil {
		o.dismissWorker()
		return nil, blockedOf(err)
	}
	return o, nil
}

func (s managedSource) Recover(ctx context.Context, data json.RawMessage, save func(json.RawMessage) error) (Outgoing, error) {
	plan, engine, err := managedPlanOf(data)
	if err != nil || plan == nil {
		return s.Source.Recover(ctx, data, save)
	}
	return &managedOutgoing{managed: managed{managers: s.managers, store: save, plan: *plan, engine: engine}}, nil
}

func (s managedSource) Sweep(leaving []json.RawMessage, arriving []string) error {
	leaving = slices.Clone(leaving)
	for i, data := range leaving {
		if _, engine, _ := managedPlanOf(data); engine != nil { // the plain engine reports a bad plan
			leaving[i] = engine
		}
	}
	return s.Source.Sweep(leaving, arriving)
}

// A managedOutgoing is the migration of a workload away from here.
type managedOutgoing struct {
	managed
	config SourceConfig

	retiring sync.Mutex
	retired  bool

	measuring sync.Mutex
	measured  migrate.Measured // the last that the worker told
	finished  *Resumed         // the worker has resumed or disposed of the tree
}

func (o *managedOutgoing) arguments(d *workload.Description) worker.Outgoing {
	c := o.config
	return worker.Outgoing{
		Setup: o.setup(c.Migration, c.Options, &d.Workload), Epoch: c.Epoch, PID: c.PID, Addresses: c.Addresses,
		AwaitFreeze: c.AwaitFreeze != nil, Workload: d.Workload, Upper: d.Upper, Streams: d.Streams,
	}
}

// start starts a worker and serves its calls.
func (o *managedOutgoing) start() error {
	if err := o.startWorker(); err != nil {
		return err
	}
	c, w := o.config, o.worker
	worker.Live.Handle(w, func(_ context.Context, migration string) (bool, error) {
		return c.Live != nil && c.Live(migration), nil
	})
	worker.AwaitFreeze.Handle(w, func(ctx context.Context, estimate time.Duration) (worker.None, error) {
		return false, c.AwaitFreeze(ctx, estimate)
	})
	worker.Retire.Handle(w, func(ctx context.Context, _ worker.None) (worker.None, error) { return false, o.retire(ctx) })
	worker.Translate.Handle(w, func(_ context.Context, flows []forward.Flow) (entries []image.Tracked, err error) {
		o.mu.Lock()
		defer o.mu.Unlock()
		return o.plan.NAT.Lookup(o.plan.Network.Addresses[0], flows, c.Addresses, c.Options.DropConnections)
	})
	worker.PlanForward.Handle(w, func(_ context.Context, there []netip.Addr) (worker.None, error) {
		return false, o.change(func(p *managedPlan) error { return p.NAT.PlanForward(c.Migration, c.Addresses, there) })
	})
	worker.Forward.Handle(w, func(context.Context, worker.None) (worker.None, error) {
		o.mu.Lock()
		defer o.mu.Unlock()
		return false, o.plan.NAT.StartForwarding(o.saveLocked)
	})
	return nil
}

// recoverWorker replaces a worker that has died, alone or with an earlier agent. It reports
// false if no worker had changed anything yet.
func (o *managedOutgoing) recoverWorker(ctx context.Context) (bool, error) {
	if !o.worker.Gone() || o.engine == nil {
		return !o.worker.Gone(), nil
	}
	in := o.plan.Instance
	d := &workload.Description{Workload: image.Workload{Manager: in.Manager, Name: in.Name, Namespaces: o.plan.View.Namespaces, Network: o.plan.Network}}
	if err := o.start(); err != nil {
		return false, err
	}
	_, err := worker.Begin.Call(ctx, o.worker, o.arguments(d))
	if err != nil {
		o.worker.Close(ctx)
	}
	return err == nil, err
}

func (o *managedOutgoing) Run(ctx context.Context, conn net.Conn, events SourceEvents) error {
	worker.Progress.Handle(o.worker, func(_ context.Context, p migrate.Progress) (worker.None, error) {
		events.Progress(p)
		return false, nil
	})
	worker.Frozen.Handle(o.worker, func(_ context.Context, frozen bool) (worker.None, error) {
		if frozen {
			events.Frozen()
		} else {
			events.Unfrozen()
		}
		return false, nil
	})
	worker.Promise.Handle(o.worker, func(_ context.Context, m source.Measured) (worker.None, error) {
		return false, events.Promise(measuredOf(m))
	})
	_, err := worker.Run.Call(ctx, o.worker, o.worker.Proxy(conn))
	return blockedOf(err)
}

func (o *managedOutgoing) Measured() migrate.Measured {
	o.measuring.Lock()
	defer o.measuring.Unlock()
	if o.finished == nil && !o.worker.Gone() {
		if m, err := worker.Measured.Call(context.Background(), o.worker, false); err == nil {
			o.measured = measuredOf(m)
		}
	}
	return o.measured
}

// finish notes the worker's result and dismisses it.
func (o *managedOutgoing) finish(r Resumed) {
	o.Measured()
	o.measuring.Lock()
	defer o.measuring.Unlock()
	o.finished = &r
	o.dismissWorker()
}

func (o *managedOutgoing) Resume(ctx context.Context) (Resumed, error) {
	if o.finished != nil {
		return *o.finished, nil
	}
	if err := o.plan.NAT.StopForwarding(); err != nil {
		return Resumed{}, err
	}
	if needed, err := o.recoverWorker(ctx); !needed {
		return Resumed{}, err
	}
	r, err := worker.Resume.Call(ctx, o.worker, false)
	if err == nil {
		o.finish(Resumed(r))
	}
	return Resumed(r), err
}

func (o *managedOutgoing) Dispose(ctx context.Context) (lost string, err error) {
	if o.finished == nil {
		if _, err = o.recoverWorker(ctx); err == nil && o.worker.Gone() {
			err = errors.New("the journal has no record of the frozen copy")
		}
		if err == nil {
			lost, err = worker.Dispose.Call(ctx, o.worker, false)
		}
		if err != nil {
			return lost, err
		}
		o.finish(Resumed{Lost: lost})
	}
	o.plan.NAT.Forget()
	return o.finished.Lost, errors.Join(o.retire(ctx), o.NoteDeparture(&o.plan.Instance))
}

// retire has the manager remove the source's copy, once.
func (o *managedOutgoing) retire(ctx context.Context) error {
	o.retiring.Lock()
	defer o.retiring.Unlock()
	if o.retired {
		return nil
	}
	ctx, cancel := withManagerTimeout(context.WithoutCancel(ctx), managerTimeout)
	defer cancel()
	if err := o.Remove(ctx, &o.plan.Instance); err != nil {
		return fmt.Errorf("retiring the source's copy: %w", err)
	}
	o.retired = true
	return nil
}
