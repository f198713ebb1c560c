package workload

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/parasite"
)

// Target is the host's [engine.Target]. The embedded one takes plain trees, and post-copy.
type Target struct {
	local.Target
	Managers *Managers
}

var _ engine.MemoryFetcher = (*Target)(nil)

// Check cannot compare a workload's files, because they exist only once its manager has started it. Reserve does.
func (t *Target) Check(ctx context.Context, inventory *image.Image, o migrate.Options) (blockers, warnings []migrate.Finding, err error) {
	if inventory.Workload == nil {
		return t.Target.Check(ctx, inventory, o)
	}
	ctx, cancel := withTimeout(ctx, managerTimeout)
	defer cancel()
	blockers, warnings = t.check(ctx, inventory, o, sandbox.Decode(inventory.Workload, ""))
	return blockers, warnings, nil
}

func (t *Target) check(ctx context.Context, inventory *image.Image, o migrate.Options, s *sandbox.Sandbox) (blockers, warnings []migrate.Finding) {
	err := t.Managers.refuse(o, t.Managers.Users, inventory.Workload.Container())
	if err == nil {
		err = t.Managers.each(s, func(manager sandbox.Manager, member *sandbox.Member) error {
			if !json.Valid(member.Spec) {
				return errors.New("the source sent an invalid configuration")
			}
			return manager.Check(ctx, member.Instance)
		})
	}
	if err != nil {
		return sandbox.Blockers(err), nil
	}
	if blockers, warnings = t.CheckMachine(ctx, inventory, o); inventory.Workload.Unit() {
		blockers = append(blockers, t.CheckUnitData(ctx, inventory, o, t.Managers.records(s.Main().Manager, s.Main().Name))...)
	}
	return blockers, warnings
}

// Reserve implements [engine.Receiver].
func (t *Target) Reserve(ctx context.Context, c engine.TargetConfig) (in engine.Incoming, blockers, warnings []migrate.Finding, err error) {
	if c.Inventory.Workload == nil {
		return t.Target.Reserve(ctx, c)
	}
	ctx, cancel := withTimeout(context.WithoutCancel(ctx), managerTimeout) // the caller's timeout is meant for a skeleton alone
	defer cancel()
	i := &incoming{migration: migration{managers: t.Managers, store: c.Save, sandbox: sandbox.Decode(c.Inventory.Workload, c.Migration)}}
	i.plan, i.pagers = planOf(i.sandbox), t.Host
	if blockers, _ = t.check(ctx, c.Inventory, c.Options, i.sandbox); len(blockers) > 0 {
		return nil, blockers, nil, nil
	}
	if blockers, warnings, err = i.reserve(ctx, c); err == nil && len(blockers) == 0 {
		return i, nil, warnings, nil
	}
	return nil, blockers, warnings, errors.Join(err, i.Release(context.WithoutCancel(ctx)))
}

// Recover implements [engine.Receiver].
func (t *Target) Recover(ctx context.Context, data json.RawMessage, save func(json.RawMessage) error) (engine.Incoming, error) {
	stored, err := engine.DecodePlan[storedPlan](data)
	if err != nil || stored.Managed == nil {
		return t.Target.Recover(ctx, data, save)
	}
	i := new(incoming)
	i.recover(t.Managers, stored, save)
	i.Incoming, err = i.receiver().Recover(ctx, stored.Engine, i.saveEngine)
	return i, err
}

// An incoming adds the host's and the manager's steps to a migration in a worker.
type incoming struct {
	engine.Incoming // nil until there is a skeleton
	migration
	ran    *engine.Ran  // set once the worker has committed
	natErr error        // from creating the container's NAT entries
	pagers *target.Host // nil after a recovery
}

func (i *incoming) receiver() *worker.Receiver {
	r := &worker.Receiver{View: &i.plan.View, Setup: worker.TargetSetup{Groups: i.managers.Groups, State: i.managers.State, Records: i.records()}}
	if i.plan.Network != nil {
		r.Setup.Addresses = i.plan.Network.Addresses
	}
	r.Arrive = func() error {
		i.natErr = i.plan.NAT.Arrive(i.plan.Instance.Migration)
		return i.installState()
	}
	r.State = func(state []byte) {
		i.mu.Lock()
		defer i.mu.Unlock() // the worker saves the plan before it is prepared
		i.plan.State = state
	}
	r.Pager = func(worker int, request target.PagerRequest) error {
		return i.pagers.ServePager(i.plan.Instance.Migration, worker, request)
	}
	r.Expect = func(entries []image.Tracked, local netip.Addr) ([]netip.Addr, error) {
		i.mu.Lock()
		defer i.mu.Unlock() // the worker saves the plan before it is prepared
		return i.plan.NAT.Expect(entries, i.plan.Network.Addresses[0].Addr(), local)
	}
	return r
}

// installState gives the managers their state, once: after the thaw it would be outdated.
func (i *incoming) installState() error {
	if i.plan.State == nil {
		return nil
	}
	var states []json.RawMessage
	lost := json.Unmarshal(i.plan.State, &states)
	err := eachAs(i.managers, i.sandbox, func(keeper sandbox.StateKeeper, at int, m *sandbox.Member) error {
		if at < len(states) {
			lost = errors.Join(lost, keeper.Install(m.Instance, states[at]))
		}
		return nil
	})
	return errors.Join(err, i.update(func() error {
		if i.plan.State = nil; lost != nil {
			i.plan.Lost = strings.ReplaceAll(lost.Error(), "\n", "; ")
		}
		return nil
	}))
}

// reserve has the managers start placeholders, and a worker create the skeleton there.
func (i *incoming) reserve(ctx context.Context, c engine.TargetConfig) (blockers, warnings []migrate.Finding, err error) {
	if err := i.save(); err != nil {
		return nil, nil, err
	}
	if err := i.startPlaceholders(ctx, c); err != nil {
		return sandbox.Blockers(err), nil, nil
	}
	main, r := i.sandbox.Main(), i.receiver()
	r.Setup.Placeholder, r.Setup.Companions = main.Placeholder, make(map[int]int)
	for _, m := range i.sandbox.Members {
		if r.Setup.Fresh = slices.Concat(r.Setup.Fresh, m.Fresh(), m.Disposable); m != main {
			r.Setup.Companions[m.PID] = m.Placeholder
		}
	}
	if i.plan.View, err = viewOf(i.sandbox, main.Placeholder); err != nil {
		return nil, nil, err
	}
	c.Options, c.Save = engineOptions(c.Options, c.Inventory.Workload), i.saveEngine
	if i.Incoming, blockers, warnings, err = r.Reserve(ctx, c); i.Incoming == nil {
		return blockers, warnings, err
	}
	err = i.update(func() (err error) { // a unit's placeholder is about to exit
		i.plan.View, err = viewOf(i.sandbox, i.PID())
		return err
	})
	if err != nil {
		return nil, warnings, err
	}
	main.PID = i.PID()
	return nil, warnings, i.managers.each(i.sandbox, func(manager sandbox.Manager, m *sandbox.Member) error { return manager.HandOver(ctx, m, m.PID) })
}

// startPlaceholders starts the members, and makes sure that they have the source's namespaces and mounts.
func (i *incoming) startPlaceholders(ctx context.Context, c engine.TargetConfig) error {
	var keep netip.Addr
	if n := i.sandbox.Network; n != nil && n.Shared {
		keep = n.Addresses[0].Addr()
		if err := suppressARP(c.Migration, keep); err != nil {
			return err
		}
	}
	request := func(m *sandbox.Member) sandbox.Start {
		return sandbox.Start{Instance: m.Instance, Address: keep, Save: i.save}
	}
	err := eachAs(i.managers, i.sandbox, func(preparer sandbox.Preparer, _ int, m *sandbox.Member) error {
		return preparer.Prepare(ctx, request(m))
	})
	if err != nil {
		return err
	}
	err = i.managers.each(i.sandbox, func(manager sandbox.Manager, m *sandbox.Member) (err error) {
		if m.Placeholder, err = manager.Start(ctx, request(m)); err != nil {
			return err
		}
		if err := awaitPlaceholder(ctx, m.Placeholder); err != nil {
			return err
		}
		if err := manager.Verify(ctx, i.sandbox, m); err != nil {
			return err
		}
		return m.Compare()
	})
	if err != nil || i.sandbox.Network == nil {
		return err
	}
	here, err := joinNetwork(c.Migration, c.Inventory, i.sandbox.Main().Placeholder)
	i.plan.Network = here
	return err
}

func awaitPlaceholder(ctx context.Context, pid int) error {
	return command.Await(ctx, "the placeholder process", func() (bool, error) {
		if stat, err := (procfs.Process{PID: pid}).Stat(); procfs.UnlessGone(err) != nil {
			return false, err
		} else if err != nil || stat.Exiting() {
			return false, errors.New("the placeholder process exited right after its start")
		}
		return parasite.IsPlaceholder(pid), nil
	})
}

func (i *incoming) Commit(ctx context.Context, announce func()) (engine.Ran, error) {
	if i.ran == nil {
		ran, err := i.Incoming.Commit(ctx, announce)
		if err != nil {
			return engine.Ran{}, err
		}
		if i.natErr != nil && !ran.NeverRan {
			ran.Detail = migrate.Clip(migrate.LossPrefix+"the container's connections: "+i.natErr.Error()+"; "+ran.Detail, 1000)
		}
		if i.plan.Lost != "" && !ran.NeverRan {
			ran.Detail = migrate.Clip(strings.TrimSuffix(migrate.LossPrefix+i.plan.Lost+"; "+ran.Detail, "; "), 1000)
		}
		i.ran = &ran
	}
	if i.ran.NeverRan {
		return *i.ran, i.Release(ctx)
	}
	ctx, cancel := withTimeout(context.WithoutCancel(ctx), managerTimeout)
	defer cancel()
	return *i.ran, i.managers.each(i.sandbox, func(manager sandbox.Manager, m *sandbox.Member) error {
		return errors.Join(manager.Finish(ctx, m.Instance), i.managers.noteArrival(m))
	})
}

func (i *incoming) Release(ctx context.Context) error {
	if i.ran != nil && !i.ran.NeverRan {
		return errors.New("cannot remove the workload: it is already running on this host")
	}
	if i.ran == nil && i.Incoming != nil {
		if err := i.Incoming.Release(ctx); err != nil {
			return err
		}
	}
	i.plan.NAT.Forget()
	if err := i.managers.remove(ctx, i.sandbox); err != nil {
		return err
	}
	return allowARP(i.plan.Instance.Migration)
}
