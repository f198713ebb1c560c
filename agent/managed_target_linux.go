package agent

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// managedTarget takes in containers and units, and leaves all else to the plain engine.
type managedTarget struct {
	Target
	MemoryFetcher
	*managers
	host *target.Host
}

// Check cannot compare a workload's files, because they exist only once its manager has started it. Reserve does.
func (t managedTarget) Check(ctx context.Context, inventory *image.Image, o migrate.Options) (blockers, warnings []migrate.Finding, err error) {
	if inventory.Workload == nil {
		return t.Target.Check(ctx, inventory, o)
	}
	ctx, cancel := withManagerTimeout(ctx, managerTimeout)
	defer cancel()
	blockers, warnings = t.check(ctx, inventory, o, new(workload.InstanceOf(inventory.Workload, "")))
	return blockers, warnings, nil
}

func (t managedTarget) check(ctx context.Context, inventory *image.Image, o migrate.Options, in *workload.Instance) (blockers, warnings []migrate.Finding) {
	if blockers := t.refuse(o, t.users); len(blockers) > 0 {
		return blockers, nil
	}
	if err := t.Host.Check(ctx, in); err != nil {
		return []migrate.Finding{workload.Blocker(err)}, nil
	}
	return t.host.CheckMachine(ctx, inventory, o)
}

func (t managedTarget) Reserve(ctx context.Context, c TargetConfig) (shell Incoming, blockers, warnings []migrate.Finding, err error) {
	if c.Inventory.Workload == nil {
		return t.Target.Reserve(ctx, c)
	}
	// The caller's timeout is meant for a skeleton alone.
	ctx, cancel := withManagerTimeout(context.WithoutCancel(ctx), managerTimeout)
	defer cancel()
	i := &managedIncoming{managed: managed{managers: t.managers, store: c.Save}}
	i.plan.Instance = workload.InstanceOf(c.Inventory.Workload, c.Migration)
	if blockers, _ = t.check(ctx, c.Inventory, c.Options, &i.plan.Instance); len(blockers) > 0 {
		return nil, blockers, nil, nil
	}
	r, err := i.reserve(ctx, c)
	if err == nil && len(r.Blockers) == 0 {
		return i, nil, r.Warnings, nil
	}
	return nil, r.Blockers, r.Warnings, errors.Join(err, i.Release(context.WithoutCancel(ctx)))
}

func (t managedTarget) Recover(ctx context.Context, data json.RawMessage, save func(json.RawMessage) error) (Incoming, error) {
	plan, engine, err := managedPlanOf(data)
	if err != nil || plan == nil {
		return t.Target.Recover(ctx, data, save)
	}
	return &managedIncoming{managed: managed{managers: t.managers, store: save, plan: *plan, engine: engine}}, nil
}

// A managedIncoming is a workload that arrives.
type managedIncoming struct {
	managed
	pid      int
	reserved bool // the present worker has a skeleton
	ran      *Ran // the worker has committed
	released bool // the worker has removed the skeleton
}

func (i *managedIncoming) PID() int { return i.pid }

func (i *managedIncoming) save() error { return i.change(func(*managedPlan) error { return nil }) }

// reserve has the manager start a placeholder, and a worker make the skeleton there.
func (i *managedIncoming) reserve(ctx context.Context, c TargetConfig) (r worker.Reservation, err error) {
	w := c.Inventory.Workload
	if err := i.save(); err != nil {
		return r, err
	}
	placeholder, err := i.Start(ctx, w, workload.Start{Instance: &i.plan.Instance, Save: i.save})
	if err == nil && w.Network != nil {
		err = i.joinNetwork(c.Inventory, placeholder)
	}
	if err != nil {
		return worker.Reservation{Blockers: []migrate.Finding{workload.Blocker(err)}}, nil
	}
	in := i.arguments(c.Options, w)
	in.InventoryRead, in.Placeholder, in.Fresh = c.InventoryRead, placeholder, i.plan.Instance.Fresh(w)
	if in.Inventory, err = c.Inventory.Encode(); err != nil {
		return r, err
	}
	if i.plan.View, err = worker.ViewOf(placeholder, w); err != nil {
		return r, err
	}
	if err := i.startWorker(); err != nil {
		return r, err
	}
	if r, err = worker.Reserve.Call(ctx, i.worker, in); err != nil || len(r.Blockers) > 0 {
		return r, err
	}
	i.pid, i.reserved = r.PID, true
	err = i.change(func(p *managedPlan) (err error) { // a unit's placeholder is about to exit
		p.View, err = worker.ViewOf(r.PID, w)
		return err
	})
	if err != nil {
		return r, err
	}
	return r, i.HandOver(ctx, &i.plan.Instance, placeholder, r.PID)
}

// joinNetwork keeps a started container silent, and finds out its addresses.
func (i *managedIncoming) joinNetwork(inventory *image.Image, placeholder int) error {
	if err := workload.InNetwork(placeholder, worker.Mute); err != nil {
		return err
	}
	here, err := workload.NetworkOf(placeholder)
	if err := errors.Join(err, workload.AllowARP(i.plan.Instance.Migration)); err != nil {
		return err
	}
	there := inventory.Workload.Network
	if here == nil || here.Shared != there.Shared || there.Shared && here.Addresses[0] != there.Addresses[0] {
		return &workload.Refusal{Finding: migrate.Findingf(migrate.CodeWorkload, "define the network alike on both hosts",
			"the container's network on the destination is not of the same kind as the one that gives it %v on the source", there.Addresses[0])}
	}
	here.Addresses = worker.AddressesHere(inventory, here.Addresses[0])
	i.plan.Network = here
	if err := worker.Renumber(new(*inventory), here.Addresses); err != nil {
		return &workload.Refusal{Finding: migrate.Findingf(migrate.CodeAddressMissing, "have the program listen on all addresses, or use a macvlan network", "%v", err)}
	}
	return nil
}

func (i *managedIncoming) arguments(o migrate.Options, w *image.Workload) worker.Incoming {
	in := worker.Incoming{Setup: i.setup(i.plan.Instance.Migration, o, w), Groups: i.groups, State: i.state}
	if i.plan.Network != nil {
		in.Addresses = slices.Clone(i.plan.Network.Addresses)
	}
	return in
}

// recoverWorker replaces a worker that has died, alone or with an earlier agent.
func (i *managedIncoming) recoverWorker(ctx context.Context) error {
	if !i.worker.Gone() {
		return nil
	}
	if i.reserved = false; i.engine == nil {
		return nil
	}
	if err := i.startWorker(); err != nil {
		return err
	}
	_, err := worker.Reserve.Call(ctx, i.worker, i.arguments(migrate.Options{}, &image.Workload{}))
	if i.reserved = err == nil; err != nil {
		i.worker.Close(ctx)
	}
	return err
}

func (i *managedIncoming) Receive(ctx context.Context, conn net.Conn, prepared func() error) error {
	ends := i.worker.Proxy(conn)
	worker.Prepared.Handle(i.worker, func(context.Context, worker.None) (worker.None, error) { return false, prepared() })
	worker.Expect.Handle(i.worker, func(_ context.Context, entries []image.Tracked) (here []netip.Addr, err error) {
		i.mu.Lock()
		defer i.mu.Unlock() // the worker saves the plan before it is prepared
		return i.plan.NAT.Expect(entries, i.plan.Network.Addresses[0].Addr(), ends.Local.Addr().Unmap())
	})
	_, err := worker.Receive.Call(ctx, i.worker, ends)
	return err
}

func (i *managedIncoming) Commit(ctx context.Context, announce func()) (Ran, error) {
	if i.ran == nil {
		if err := i.commit(ctx, announce); err != nil {
			return Ran{}, err
		}
	}
	if i.ran.NeverRan {
		return *i.ran, i.remove(ctx)
	}
	ctx, cancel := withManagerTimeout(context.WithoutCancel(ctx), managerTimeout)
	defer cancel()
	if err := errors.Join(i.Finish(ctx, &i.plan.Instance), i.NoteArrival(&i.plan.Instance)); err != nil {
		return Ran{}, err
	}
	return *i.ran, nil
}

func (i *managedIncoming) commit(ctx context.Context, announce func()) error {
	if err := i.recoverWorker(ctx); err != nil || !i.reserved {
		return errors.Join(errors.New("cannot reach the skeleton process"), err)
	}
	worker.Announce.Handle(i.worker, func(context.Context, worker.None) (worker.None, error) {
		announce()
		return false, nil
	})
	lost := i.plan.NAT.Arrive(i.plan.Instance.Migration)
	ran, err := worker.Commit.Call(ctx, i.worker, false)
	if err != nil {
		return err
	}
	if lost != nil && !ran.NeverRan {
		ran.Detail = migrate.Clip(migrate.LossPrefix+"the container's connections: "+lost.Error()+"; "+ran.Detail, 1000)
	}
	i.ran = new(Ran(ran))
	i.dismissWorker()
	return nil
}

func (i *managedIncoming) Release(ctx context.Context) error {
	if i.ran != nil && !i.ran.NeverRan {
		return errors.New("cannot remove the workload: it is already running on this host")
	}
	if i.ran == nil && !i.released {
		if err := i.recoverWorker(ctx); err != nil {
			return err
		}
		if i.reserved {
			if _, err := worker.Release.Call(ctx, i.worker, false); err != nil {
				return err
			}
		}
		i.released = true
		i.dismissWorker()
	}
	return i.remove(ctx)
}

func (i *managedIncoming) remove(ctx context.Context) error {
	ctx, cancel := withManagerTimeout(context.WithoutCancel(ctx), managerTimeout)
	defer cancel()
	i.plan.NAT.Forget()
	return i.Remove(ctx, &i.plan.Instance)
}
