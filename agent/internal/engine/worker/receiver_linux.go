package worker

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/netip"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/hostnet"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// A Receiver is the [engine.Receiver] of one workload whose placeholder is running.
type Receiver struct {
	// View is read whenever a worker starts. The caller points it at the skeleton after Reserve.
	View  *View
	Setup TargetSetup
	// Expect receives the NAT entries of a container, and this host's address on the page stream.
	// It returns the addresses at which the source can reach this host.
	Expect func(entries []image.Tracked, local netip.Addr) ([]netip.Addr, error)
	// Arrive is called before each attempt to commit, once the skeleton is known to be reachable.
	Arrive func() error
	// State and Pager are as in [target.Managed]. Pager also gets the worker's PID.
	State func(state []byte)
	Pager func(worker int, r target.PagerRequest) error
	// Meet and Mailbox are nil unless the container is in a group.
	Meet    target.Meet
	Mailbox *Mailbox
}

// TargetSetup describes an arriving workload. Paths are the host's.
type TargetSetup struct {
	Pod           bool                // as in SourceSetup
	Groups, State string              // as for target.New
	Records       string              // as in SourceSetup
	Placeholder   int                 // as in target.Managed
	Fresh         []string            // likewise
	Partial       map[string][]string // likewise
	Companions    map[int]int         // likewise
	// Network has a container's addresses on this host, and Readdressing those that have changed in its group.
	Network      *image.WorkloadNetwork
	Readdressing image.Readdressing
	ARPIgnore    string // as [ARPIgnore] returns it
	NoFastPath   bool   // as in source.HostConfig
	Grouped      bool   // it must call Meet
}

// Reserve implements [engine.Receiver].
func (r *Receiver) Reserve(ctx context.Context, c engine.TargetConfig) (in engine.Incoming, blockers, warnings []migrate.Finding, err error) {
	inventory, err := c.Inventory.Encode()
	if err != nil {
		return nil, nil, nil, err
	}
	i := &incoming{receiver: r, save: c.Save}
	result, err := i.reserve(ctx, targetRequest{Common: request{Migration: c.Migration, Options: c.Options}, Inventory: inventory, InventoryRead: c.InventoryRead})
	if i.pid = result.PID; !i.reserved {
		return nil, result.Blockers, result.Warnings, errors.Join(err, i.Release(context.WithoutCancel(ctx)))
	}
	return i, nil, result.Warnings, nil
}

// Recover implements [engine.Receiver]. The plan is nil if the worker had not saved one.
func (r *Receiver) Recover(_ context.Context, plan json.RawMessage, save func(json.RawMessage) error) (engine.Incoming, error) {
	i := &incoming{receiver: r, save: save}
	i.plan.set(plan)
	return i, nil
}

// An incoming is the agent's handle of a skeleton in a worker.
type incoming struct {
	*process // nil until a worker is needed
	receiver *Receiver
	save     func(json.RawMessage) error
	plan     lastPlan
	pid      int
	reserved bool // the present worker has a skeleton
	released bool
}

func (i *incoming) PID() int { return i.pid }

// reserve starts a worker, which creates the skeleton or recovers it from the plan.
func (i *incoming) reserve(ctx context.Context, req targetRequest) (r reservation, err error) {
	if i.process, err = startProcess(*i.receiver.View, &i.plan, i.save); err != nil {
		return r, err
	}
	pid := i.process.pid
	serve(i.peer, onState, func(_ context.Context, state []byte) error { i.receiver.State(state); return nil })
	serve(i.peer, onPager, func(_ context.Context, r target.PagerRequest) error { return i.receiver.Pager(pid, r) })
	onTargetStage.handle(i.peer, i.receiver.Meet)
	onExchange.handle(i.peer, func(ctx context.Context, r exchangeRequest) ([]int, error) {
		return i.receiver.Mailbox.exchange(ctx, pid, r)
	})
	req.Setup, req.Common.Plan, req.Common.Advertise = i.receiver.Setup, i.plan.get(), hostnet.Advertised()
	r, err = callReserve.call(ctx, i.peer, req)
	i.reserved = err == nil && len(r.Blockers) == 0
	return r, err
}

// restart replaces a worker that has died.
func (i *incoming) restart(ctx context.Context) error {
	if !i.gone() {
		return nil
	}
	if i.reserved = false; i.plan.get() == nil {
		return nil
	}
	_, err := i.reserve(ctx, targetRequest{})
	if err != nil {
		i.close(ctx)
	}
	return err
}

func (i *incoming) Receive(ctx context.Context, conn net.Conn, prepared func() error) error {
	ends := i.proxy(conn)
	serve(i.peer, onPrepared, func(context.Context, none) error { return prepared() })
	onExpect.handle(i.peer, func(_ context.Context, entries []image.Tracked) ([]netip.Addr, error) {
		return i.receiver.Expect(entries, ends.Local.Addr().Unmap())
	})
	err := notify(ctx, i.peer, callReceive, ends)
	if err != nil {
		i.flush() // the worker has told the source why
	}
	return err
}

func (i *incoming) Commit(ctx context.Context, announce func()) (engine.Ran, error) {
	if err := i.restart(ctx); err != nil || !i.reserved {
		return engine.Ran{}, errors.Join(errors.New("cannot reach the skeleton process"), err)
	}
	serve(i.peer, onAnnounce, func(context.Context, none) error { announce(); return nil })
	if err := i.receiver.Arrive(); err != nil {
		return engine.Ran{}, err
	}
	ran, err := callCommit.call(ctx, i.peer, false)
	if err == nil {
		i.dismiss()
	}
	return ran, err
}

func (i *incoming) Release(ctx context.Context) error {
	if i.released {
		return nil
	}
	err := i.restart(ctx)
	if err == nil && i.reserved {
		err = notify(ctx, i.peer, callRelease, false)
	}
	if i.released = err == nil; i.released {
		i.dismiss()
	}
	return err
}
