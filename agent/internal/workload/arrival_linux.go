package workload

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/group"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/agent/internal/engine/worker"
	"github.com/pagurus-project/pagurus/agent/internal/network/nat"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/target"
)

// An arrival is the destination's side of a workload's migration. Its members are as in a departure. The
// plan of the first one has what they have in common.
type arrival struct {
	managers *Managers
	members  []*incoming
	group    group.Incoming
	mailbox  worker.Mailbox
	provider sandbox.Provider // nil unless the members' manager is one

	// These are zero after a recovery.
	config engine.TargetConfig
	places []inPlace // see checkVolumes
	stale  []string  // see noteStale

	storage *storage.Plan // nil if the source has made none
	watch   *storage.Watch
}

func (t *Target) newArrival(c engine.TargetConfig) *arrival {
	a, inventories := &arrival{managers: t.Managers, config: c}, c.Inventory.Members()
	for at, save := range group.Savers(make([]json.RawMessage, len(inventories)), c.Save) {
		i := &incoming{config: c, pagers: t.Host}
		i.config.Migration, i.config.Inventory, i.config.Save = engine.MemberID(c.Migration, at), inventories[at], i.saveEngine
		if len(inventories) > 1 {
			// The source has read each inventory at another time.
			i.config.InventoryRead = c.InventoryRead.Add(time.Duration(inventories[at].Clocks.Realtime - c.Inventory.Clocks.Realtime))
		}
		i.config.Options.CarryDirectories = slices.DeleteFunc(slices.Clone(c.Options.CarryDirectories), func(dir string) bool {
			return !slices.ContainsFunc(inventories[at].Trees, func(t image.Tree) bool { return t.Path == dir })
		})
		if inventories[at].Workload.Container() {
			i.config.Options.With = nil
		}
		i.managers, i.store, i.sandbox = t.Managers, save, sandbox.Decode(inventories[at].Workload, i.config.Migration)
		i.plan = planOf(i.sandbox)
		a.members = append(a.members, i)
	}
	return a
}

// join makes a group of members whose Attachments are known.
func (a *arrival) join() {
	a.provider, _ = a.managers.byName[a.members[0].plan.Instance.Manager].(sandbox.Provider)
	for at, i := range a.members {
		a.group.Members, a.group.Names, a.group.Order = append(a.group.Members, i), append(a.group.Names, i.plan.Instance.Name), append(a.group.Order, at)
		if i.endpoints = endpointsOf(i.sandbox); len(a.members) > 1 {
			i.meet = func(ctx context.Context, stage target.Stage) (bool, error) { return a.group.Meet(ctx, at, stage) }
			i.left, i.mailbox = func(ran engine.Ran) { a.group.Left(at, ran) }, &a.mailbox
		}
	}
	// Managers assign the lowest free address.
	key := func(at int) (joins int, address netip.Addr) {
		if n := a.members[at].sandbox.Network; n != nil {
			address = n.Addresses[0].Addr()
		}
		return min(len(a.members[at].sandbox.Main().Joins), 1), address
	}
	slices.SortStableFunc(a.group.Order, func(x, y int) int {
		xJoins, xAddress := key(x)
		yJoins, yAddress := key(y)
		return cmp.Or(xJoins-yJoins, xAddress.Compare(yAddress))
	})
}

// check changes nothing on the host.
func (a *arrival) check(ctx context.Context, host local.Target) (blockers, warnings []migrate.Finding) {
	var fatal, refused error
	for _, i := range a.members {
		fatal = errors.Join(fatal, i.check(ctx, a.members[0].plan.Instance.Manager))
		refused = errors.Join(refused, errors.Join(i.sandbox.Main().Refusals...))
	}
	if fatal != nil {
		return appendNew(nil, sandbox.Blockers(errors.Join(refused, fatal))), nil
	}
	a.join()
	if err := errors.Join(refused, a.checkStorage(), a.checkShared(ctx)); err != nil {
		blockers = appendNew(nil, sandbox.Blockers(err))
	}
	for _, i := range a.members {
		inventory, o := i.config.Inventory, i.config.Options
		more, others := host.CheckMachine(ctx, inventory, o)
		if inventory.Workload.Unit() {
			more = append(more, host.CheckUnitData(ctx, i.withHostPaths(), o, i.records())...)
		}
		blockers, warnings = appendNew(blockers, more), appendNew(warnings, others)
	}
	return blockers, warnings
}

// preview adds what the reservation of a checked unit would find.
func (a *arrival) preview(ctx context.Context, host local.Target, blockers []migrate.Finding) ([]migrate.Finding, error) {
	i := a.members[0]
	if len(i.advice) < len(i.sandbox.Members) || a.storage == nil {
		return blockers, nil
	}
	view := target.UnitView{Records: i.records()}
	for _, advice := range i.advice {
		if view.Hidden, view.Sockets = append(view.Hidden, advice.Hidden...), view.Sockets || advice.Sockets; !advice.Idle {
			return blockers, nil
		}
	}
	for _, place := range a.storage.Of(migrate.DataUndecided) { // the answer decides about its open files too
		view.Hidden = append(view.Hidden, place.Paths()...)
	}
	more, err := host.PreviewUnit(ctx, i.config.Inventory, engineOptions(i.config.Options, i.config.Inventory.Workload), view)
	return appendNew(blockers, more), err
}

// checkShared checks the volumes and networks of containers.
func (a *arrival) checkShared(ctx context.Context) error {
	if a.provider == nil {
		if m := a.members[0].sandbox.Main(); len(namedVolumes(m))+len(m.Networks) > 0 && m.Replacement == nil {
			return fmt.Errorf("%s has no volumes and networks", m.Manager)
		}
		return nil
	}
	running, err := a.managers.residents(ctx)
	if err == nil {
		a.places, err = a.checkVolumes(ctx, running)
	}
	if err != nil {
		return err
	}
	return a.chooseAddresses(ctx, running, true)
}

// warnings returns those that the steps so far have found.
func (a *arrival) warnings() (all []migrate.Finding) {
	for _, i := range a.members {
		for _, advice := range i.advice {
			all = appendNew(all, advice.Warnings)
		}
		all = appendNew(all, i.sandbox.Main().Warnings)
	}
	return all
}

// reserve has the managers start placeholders, and workers create the skeletons there.
func (a *arrival) reserve(ctx context.Context) (blockers, warnings []migrate.Finding, err error) {
	first := a.members[0]
	first.plan.PostCopy = a.config.Options.Mode.Lazy() && len(a.members) > 1
	for _, i := range a.members {
		if i.sandbox.Main().Warnings = nil; err == nil { // check has only predicted them
			err = i.save()
		}
	}
	if err == nil && len(a.members) > 1 {
		file := a.managers.sizeFile(a.config.Migration)
		err = errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), atomicfile.WriteUnsynced(file, fmt.Append(nil, len(a.members)), 0o600))
	}
	if err != nil {
		return nil, nil, err
	}
	if err := a.start(ctx); err != nil {
		return sandbox.Blockers(err), nil, nil
	}
	for _, i := range a.members {
		more, others, err := i.reserve(ctx)
		err = cmp.Or(err, a.locateAsides(ctx, i, others))
		if len(a.members) > 1 {
			attribute(i.plan.Instance.Name, more, others)
		}
		if warnings = appendNew(warnings, others); err != nil || len(more) > 0 {
			return more, warnings, err
		}
	}
	if err := cmp.Or(a.recheckStale(), a.recheckStorage(ctx)); err != nil {
		return sandbox.Blockers(err), warnings, nil
	}
	for _, i := range a.members { // the workers have muted the containers
		err = errors.Join(err, allowARP(i.config.Migration))
	}
	return nil, warnings, err
}

// start starts all members with their volumes and networks.
func (a *arrival) start(ctx context.Context) error {
	if a.provider != nil {
		running, err := a.managers.residents(ctx)
		if err == nil {
			err = a.createNetworks(ctx)
		}
		if err == nil {
			err = a.chooseAddresses(ctx, running, false)
		}
		if err != nil {
			return err
		}
		if err := a.provideVolumes(ctx); err != nil {
			return err
		}
	}
	if err := a.provideStorage(ctx); err != nil {
		return err
	}
	for _, at := range a.group.Order {
		if err := a.members[at].startPlaceholders(ctx); err != nil {
			return err
		}
	}
	if err := a.adapt(ctx); err != nil {
		return err
	}
	var errs []error
	for _, i := range a.members {
		errs = append(errs, i.compare(ctx))
		if slices.ContainsFunc(i.config.Inventory.Files, func(f image.File) bool { return f.UDP != nil }) && i.sandbox.Network != nil && !i.sandbox.IsPod() {
			errs = append(errs, nat.AdmitUDP())
		}
	}
	return errors.Join(errs...)
}

// adapt fits the plans to the volumes and addresses that the started members have.
func (a *arrival) adapt(ctx context.Context) error {
	if a.members[0].sandbox.IsPod() {
		return errors.Join(a.usePodVolumes(), a.readdressPod())
	}
	return errors.Join(a.removeMarkers(), a.readdress(ctx))
}

// whole returns the migration of all members.
func (a *arrival) whole() engine.Incoming {
	if len(a.members) == 1 {
		return a.members[0]
	}
	return &a.group
}

// PID implements [engine.Incoming], as do the following methods.
func (a *arrival) PID() int { return a.whole().PID() }

func (a *arrival) Receive(ctx context.Context, conn net.Conn, prepared func() error) error {
	defer a.mailbox.Close()
	return a.whole().Receive(ctx, conn, func() error {
		if err := cmp.Or(a.mailbox.Close(), a.watch.Check(ctx)); err != nil {
			return err
		}
		return prepared()
	})
}

func (a *arrival) Commit(ctx context.Context, announce func()) (engine.Ran, error) {
	ran, err := a.whole().Commit(ctx, announce)
	if err != nil {
		return ran, err
	}
	if !ran.NeverRan {
		if err := a.commitStorage(); err != nil {
			ran.Detail = migrate.Clip(strings.TrimPrefix(ran.Detail+"; tidying the destination's storage: "+strings.ReplaceAll(err.Error(), "\n", "; "), "; "), 1000)
		}
	}
	return ran, a.settle(ctx, !ran.NeverRan)
}

func (a *arrival) Release(ctx context.Context) error {
	if err := a.whole().Release(ctx); err != nil {
		return err
	}
	return a.settle(ctx, false)
}

// settle keeps or undoes what the members have in common, once they run or are gone.
func (a *arrival) settle(ctx context.Context, committed bool) (err error) {
	p := &a.members[0].plan
	closeLater(a.watch)
	if a.watch = nil; !committed {
		err = a.abortStorage()
	}
	for _, v := range p.Volumes {
		err = errors.Join(err, v.settle(committed))
	}
	for _, name := range p.Networks {
		if !committed {
			a.provider.RemoveNetwork(ctx, p.Instance, name)
		}
	}
	if len(a.members) > 1 && (!committed || !p.PostCopy) {
		err = errors.Join(err, procfs.UnlessGone(os.Remove(a.managers.sizeFile(p.Instance.Migration))))
	}
	return err
}
