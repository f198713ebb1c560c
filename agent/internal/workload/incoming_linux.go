package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/settings"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
	"github.com/pagurus-project/pagurus/parasite"
)

// An incoming adds the host's and the manager's steps to the migration of one sandbox in a worker.
type incoming struct {
	engine.Incoming // nil until there is a skeleton
	migration
	endpoints []sandbox.Endpoint
	ran       *engine.Ran // set once the worker has committed
	advice    []sandbox.Advice
	natErr    error // from creating the container's NAT entries

	// These are nil unless it is in a group.
	meet    target.Meet
	left    func(engine.Ran)
	mailbox *worker.Mailbox

	// These are zero after a recovery.
	config       engine.TargetConfig
	readdressing image.Readdressing
	pagers       *target.Host
	partial      map[string][]string // as in target.Managed
}

func (i *incoming) receiver() *worker.Receiver {
	r := &worker.Receiver{View: &i.plan.View, Mailbox: i.mailbox, Setup: worker.TargetSetup{Groups: i.managers.Groups, State: i.managers.State, Records: i.records(), NoFastPath: i.managers.NoFastPath}}
	r.Setup.Network, r.Setup.Readdressing, r.Setup.ARPIgnore = i.plan.Network, i.readdressing, i.plan.ARPIgnore
	r.Meet, r.Setup.Grouped, r.Setup.Pod, r.Setup.Partial = i.meet, i.meet != nil, i.sandbox.IsPod(), i.partial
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
		return i.plan.NAT.Expect(entries, i.readdressing, local)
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

// check asks the managers whether the sandbox could start on this host, and adds their refusals to its
// first member. manager is that of its group. It returns an error if nothing more can be checked.
func (i *incoming) check(ctx context.Context, manager string) error {
	if err := i.managers.refuse(i.config.Options, i.managers.Users); err != nil {
		return err
	}
	main := i.sandbox.Main()
	for _, feature := range main.Requires {
		if !slices.Contains(sandbox.Features, feature) {
			return sandbox.Refusef("upgrade the destination's agent", "%s needs the feature %q", main.Name, feature)
		}
	}
	return i.managers.each(i.sandbox, func(m sandbox.Manager, member *sandbox.Member) error {
		if member.DetachPlanned() != nil || member.Manager != manager || i.sandbox.Has("pid") && member.Detach() != nil || len(member.Networks) > 0 && i.sandbox.Network == nil {
			return errors.New("the source sent an invalid configuration")
		}
		if r, o := member.Replacement, i.config.Options; r != nil && (r.From != o.FromPod || r.To != o.ToPod || !slices.Equal(r.Volumes, o.PodVolumes)) || r == nil && o.ToPod != "" {
			return errors.New("the source has described another pod than the one that was requested")
		}
		main.Block(m.Check(ctx, member.Instance), checkBinds(member.Binds))
		if adviser, ok := m.(sandbox.Adviser); ok {
			advice, err := adviser.Advise(ctx, member.Instance)
			i.advice = append(i.advice, advice)
			return err
		}
		return nil
	})
}

// startPlaceholders starts the members, and makes sure that they have the source's namespaces and mounts.
func (i *incoming) startPlaceholders(ctx context.Context) error {
	if err := suppressARP(i.config.Migration, i.directAddresses()); err != nil {
		return err
	}
	request := func(m *sandbox.Member) sandbox.Start {
		return sandbox.Start{Instance: m.Instance, Endpoints: i.endpoints, Save: i.save}
	}
	err := eachAs(i.managers, i.sandbox, func(preparer sandbox.Preparer, _ int, m *sandbox.Member) error {
		return preparer.Prepare(ctx, request(m))
	})
	if err != nil {
		return err
	}
	return i.managers.each(i.sandbox, func(manager sandbox.Manager, m *sandbox.Member) (err error) {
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
}

// compare refuses a started container whose settings differ from the source's.
func (i *incoming) compare(ctx context.Context) error {
	return eachAs(i.managers, i.sandbox, func(comparer sandbox.Comparer, _ int, m *sandbox.Member) error {
		if m.Settings == nil { // release 5088287 sends none
			return nil
		}
		f, err := i.managers.containers.Select(ctx, m.Placeholder, nil)
		if f == nil {
			return cmp.Or(err, fmt.Errorf("%s does not list container %s", m.Manager, m.Name))
		}
		here, err := comparer.Settings(ctx, f, m)
		if err != nil {
			return err
		}
		const most, hash = 10, "Config.Labels." + container.HashLabel
		delete(m.Settings, hash) // earlier releases expect the source to send it
		delete(here, hash)
		differences := settings.Differences(m.Settings, here, comparer.Defaults())
		if n := len(differences); n > most {
			differences = append(differences[:most], fmt.Sprintf("%d more", n-most))
		} else if n == 0 {
			return nil
		}
		hint := "configure " + m.Manager + " alike on both hosts, or run the container without that option"
		if m.Replacement != nil {
			hint = "undo that difference or, if a ConfigMap or Secret has changed, restart the pod once"
		}
		return m.Degrade(i.config.Options, hint,
			"cannot reproduce the settings of container %s: %s", m.Name, strings.Join(differences, "; "))
	})
}

// reserve has a worker create the skeleton in the placeholders.
func (i *incoming) reserve(ctx context.Context) (blockers, warnings []migrate.Finding, err error) {
	c, main, r := i.config, i.sandbox.Main(), i.receiver()
	r.Setup.Placeholder, r.Setup.Companions = main.Placeholder, make(map[int]int)
	for _, m := range i.sandbox.Members {
		if r.Setup.Fresh = slices.Concat(r.Setup.Fresh, m.Fresh(), m.Disposable); m != main {
			r.Setup.Companions[m.PID] = m.Placeholder
		}
	}
	if err := i.view(main.Placeholder); err != nil {
		return nil, nil, err
	}
	c.Options = engineOptions(c.Options, c.Inventory.Workload)
	if i.Incoming, blockers, warnings, err = r.Reserve(ctx, c); i.Incoming == nil {
		return blockers, warnings, err
	}
	if err := i.view(i.PID()); err != nil { // a unit's placeholder is about to exit
		return nil, warnings, err
	}
	main.PID = i.PID()
	return nil, warnings, i.managers.each(i.sandbox, func(manager sandbox.Manager, m *sandbox.Member) error { return manager.HandOver(ctx, m, m.PID) })
}

// view has workers start in the namespaces of a process.
func (i *incoming) view(pid int) error {
	return i.update(func() (err error) {
		volumes := i.plan.View.Volumes
		i.plan.View, err = viewOf(i.sandbox, pid)
		i.plan.View.Volumes = volumes
		return err
	})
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
	if i.left != nil {
		i.left(*i.ran)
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
		return engine.ErrThawed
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
