package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/group"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/network/nat"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// A departure is the source's side of a workload's migration. Each container of a group is a member; a unit is the only one, with its companions.
type departure struct {
	managers *Managers
	config   engine.SourceConfig
	members  []*outgoing
	group    *group.Outgoing
	staying  []*resident // the host's other containers

	project     *storage.Project // nil unless a Compose project leaves whole
	idleBinds   []storage.Bind   // of its stopped containers
	storage     storage.Result
	encodedPlan []byte
}

// open describes a workload.
func (m *Managers) open(ctx context.Context, c engine.SourceConfig, main *sandbox.Found) (*departure, error) {
	ctx, cancel := withTimeout(ctx, managerTimeout)
	defer cancel()
	all, err := []*sandbox.Found{main}, m.refuse(c.Options, nil)
	isContainer := main.Prefix == migrate.ContainerPrefix
	if isContainer && err == nil {
		all, err = m.groupOf(ctx, main, c.Options.With)
		c.Options.With = nil
	}
	if err != nil {
		return nil, blocked(err)
	}
	d := &departure{managers: m, config: c, group: group.NewOutgoing(len(all), c.AwaitFreeze)}
	var errs []error
	for i, save := range group.Savers(make([]json.RawMessage, len(all)), c.Save) {
		o := &outgoing{migration: migration{managers: m, store: save}, found: all[i], config: c, peers: make(map[netip.Addr]bool)}
		o.config.PID, o.config.Migration, o.config.Save = o.found.PID, engine.MemberID(c.Migration, i), o.saveEngine
		d.members, errs = append(d.members, o), append(errs, o.describe(ctx))
	}
	groups := make([]*source.Group, len(all))
	if err = errors.Join(errs...); err == nil && isContainer {
		groups, err = d.relate(ctx)
	} else if err == nil {
		err = d.settleStorage(ctx)
	}
	for i, o := range d.members {
		if err == nil {
			err = o.prepare(groups[i])
		}
	}
	if err != nil {
		return nil, blocked(errors.Join(d.refusals(), err))
	}
	return d, nil
}

// refusals joins those of the members.
func (d *departure) refusals() error {
	var all []error
	for _, o := range d.members {
		for _, m := range cmp.Or(o.sandbox, new(sandbox.Sandbox)).Members {
			all = append(all, m.Refusals...)
		}
	}
	return errors.Join(all...)
}

// settleStorage plans the storage of the described members.
func (d *departure) settleStorage(ctx context.Context) error {
	if err := d.noteCgroups(); err != nil {
		return err
	}
	if err := d.planStorage(ctx); err != nil {
		return err
	}
	return d.applyStorage(ctx)
}

// describe reads the configuration of a running sandbox.
func (o *outgoing) describe(ctx context.Context) error {
	m, f, options := o.managers, o.found, o.config.Options
	s, err := m.gather(ctx, f, options.With)
	if o.sandbox = s; err != nil {
		return err
	}
	err = m.each(s, func(manager sandbox.Manager, member *sandbox.Member) (err error) {
		f := f
		if member != s.Main() {
			f = &sandbox.Found{PID: member.PID, Prefix: f.Prefix, Manager: member.Manager, Name: member.Name}
		}
		if err := manager.Describe(ctx, f, options, s, member); err != nil {
			return err
		}
		if comparer, ok := manager.(sandbox.Comparer); ok {
			member.Settings, err = comparer.Settings(ctx, f, member)
		}
		return err
	})
	if err != nil {
		return err
	}
	o.plan.ARPIgnore, err = describeNetwork(s, f.PID)
	return err
}

// prepare makes the plan and the worker's configuration of a described sandbox.
func (o *outgoing) prepare(g *source.Group) (err error) {
	main, ignore := o.sandbox.Main(), o.plan.ARPIgnore
	if o.sandbox.Has("pid") {
		if err := main.Attach(); err != nil {
			return err
		}
	}
	o.plan = planOf(o.sandbox)
	o.plan.Network, o.plan.ARPIgnore = o.sandbox.Network, ignore
	if o.plan.View, err = viewOf(o.sandbox, o.found.PID); err != nil {
		return err
	}
	for _, v := range main.Volumes { // it may return in another arrangement, so the engine's own records do not suffice
		if slices.Contains(main.Carried, v.Path) && !v.Temporary {
			o.plan.Left = append(o.plan.Left, v.Dir)
		}
	}
	for _, v := range main.InPlace {
		if !strings.HasPrefix(v.Name, hostVolumePrefix) {
			o.plan.Left = append(o.plan.Left, main.Dirs[v.Name])
		}
		o.plan.View.Volumes = append(o.plan.View.Volumes, worker.Volume{Name: v.Name, Host: main.Dirs[v.Name], Covered: v.Covered})
	}
	o.noteStorage()
	if err := o.newSender(g); err != nil {
		return err
	}
	o.inWorker = o.config
	o.inWorker.Options = engineOptions(o.config.Options, &o.sender.Setup.Workload)
	return nil
}

// start starts a worker for each member.
func (d *departure) start(ctx context.Context) (_ engine.Outgoing, err error) {
	if err := d.refusals(); err != nil {
		return nil, blocked(err)
	}
	for i, o := range d.members {
		c := o.inWorker
		if n := len(d.members); n > 1 {
			c.AwaitFreeze = func(ctx context.Context, estimate time.Duration) error { return d.group.AwaitFreeze(ctx, i, estimate) }
			o.meet = func(ctx context.Context, m source.Meeting) (bool, error) { return d.group.Meet(ctx, i, m) }
			c.Options.BandwidthBytes = shareOf(c.Options.BandwidthBytes, n)
		}
		if o.Outgoing, err = o.sender.Start(ctx, c); err != nil {
			for _, started := range d.members[:i] {
				_, _ = started.Resume(context.WithoutCancel(ctx)) // only ends its worker
			}
			return nil, err
		}
	}
	return d.whole(), nil
}

// whole returns the migration of all members.
func (d *departure) whole() engine.Outgoing {
	if len(d.members) == 1 {
		return d.members[0]
	}
	for _, o := range d.members {
		main := o.sandbox.Main()
		d.group.Members, d.group.Names, d.group.Dependent = append(d.group.Members, o), append(d.group.Names, main.Name), append(d.group.Dependent, len(main.Joins) > 0)
	}
	return d.group
}

// inspect runs the preflight of each member, and combines the results.
func (d *departure) inspect(ctx context.Context) (all engine.Inspection, err error) {
	all = engine.Inspection{Storage: d.storage.Table(), StoragePlan: d.encodedPlan, Blockers: d.storage.Blockers, Warnings: d.storage.Warnings}
	if d.config.Storage.Only {
		return all, nil
	}
	if err := d.refusals(); err != nil {
		all.Blockers = appendNew(sandbox.Blockers(err), all.Blockers)
	}
	var inventories []*image.Image
	for _, o := range d.members {
		in, err := o.sender.Inspect(ctx, o.inWorker)
		if err != nil {
			return all, err
		}
		if len(in.Tree) > 0 {
			in.Tree[0].Workload, in.Tree[0].Group = o.found.Label(), o.found.Group
		}
		d.review(o, &in)
		all.Tree, all.Objects, inventories = append(all.Tree, in.Tree...), append(all.Objects, in.Objects...), append(inventories, in.Inventory)
		if len(d.members) > 1 {
			attribute(o.found.Name, in.Blockers, in.Warnings)
		}
		all.Blockers, all.Warnings = appendNew(all.Blockers, in.Blockers), appendNew(all.Warnings, in.Warnings)
	}
	if slices.Contains(inventories, nil) {
		return all, nil
	}
	all.Inventory = inventories[0]
	if err := errors.Join(d.reviewAddresses(ctx, &all, inventories), d.reviewLocal(ctx, &all, inventories)); err != nil {
		return all, err
	}
	for _, inventory := range inventories[1:] {
		encoded, err := inventory.Encode()
		if err != nil {
			return all, err
		}
		all.Inventory.Workload.Group = append(all.Inventory.Workload.Group, encoded)
	}
	if slices.ContainsFunc(d.members, func(o *outgoing) bool { return o.sandbox.Has("net") }) {
		all.Warnings = append(all.Warnings, nat.Warnings(all.Inventory)...)
	}
	return all, nil
}

// review adds the findings that need the managers to a worker's inspection.
func (d *departure) review(o *outgoing, in *engine.Inspection) {
	for _, findings := range [][]migrate.Finding{in.Blockers, in.Warnings} {
		nameInHints(findings, o.found.PID, d.command(nil))
		d.nameNeighbours(findings, o)
	}
	for _, m := range o.sandbox.Members {
		if in.Warnings = slices.Concat(m.Warnings, in.Warnings); in.Inventory != nil && m.Review != nil {
			in.Warnings = append(in.Warnings, m.Review(in.Inventory, d.config.Addresses)...)
		}
	}
}

// reviewAddresses sets the service addresses that migrate. A worker in a network namespace of its own does not know them.
func (d *departure) reviewAddresses(ctx context.Context, all *engine.Inspection, inventories []*image.Image) error {
	c := d.config
	var along []netip.Prefix
	var isolated []*sandbox.Found
	var hostNetwork source.Group
	for i, o := range d.members {
		used := inventories[i].Addresses
		if o.sandbox.Has("net") {
			var missing []netip.Addr
			used, missing = nat.ServiceAddresses(inventories[i].Workload.Network, c.Addresses, c.Options.WithAddresses)
			for _, a := range missing {
				all.Blockers = appendNew(all.Blockers, []migrate.Finding{
					migrate.Findingf(migrate.CodeAddressMissing, "list the service addresses with migratectl address ls", "%v is not a service address of the source host", a),
				})
			}
			isolated = append(isolated, o.found)
		} else {
			hostNetwork.Inits = append(hostNetwork.Inits, o.found.PID)
		}
		along = appendNew(along, used)
	}
	for _, inventory := range inventories {
		inventory.Addresses = along
	}
	if len(isolated) == 0 {
		return nil
	}
	all.Blockers = appendNew(all.Blockers, hostNetwork.CheckAddressesFree(along))
	for _, f := range isolated {
		left, err := d.managers.addressesLeftBehind(ctx, f, c.Addresses, along)
		if all.Warnings = appendNew(all.Warnings, left); err != nil {
			return err
		}
	}
	return nil
}

// attribute says which container of a group each finding is about. It leaves out the minor ones, most of which apply to all.
func attribute(name string, lists ...[]migrate.Finding) {
	for _, findings := range lists {
		for i := range findings {
			if f := &findings[i]; f.Code != migrate.CodeRecreated && !strings.Contains(f.Detail, "container "+name+" ") && !strings.HasPrefix(f.Detail, "the stopped containers") {
				f.Detail = "container " + name + ": " + f.Detail
			}
		}
	}
}

func appendNew[T comparable](list, more []T) []T {
	for _, element := range more {
		if !slices.Contains(list, element) {
			list = append(list, element)
		}
	}
	return list
}

// shareOf divides a bandwidth limit, of which 0 means none.
func shareOf[T ~int64 | ~uint64](limit T, members int) T {
	if limit == 0 {
		return 0
	}
	return max(limit/T(members), 1)
}
