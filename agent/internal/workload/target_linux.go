package workload

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/group"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
)

// Target is the host's [engine.Target]. The embedded one takes plain trees, and the post-copy of each member.
type Target struct {
	local.Target
	Managers *Managers
}

var _ engine.MemoryFetcher = (*Target)(nil)

// Check cannot compare a container's files and settings, because they exist only once its manager has started it. Reserve does.
func (t *Target) Check(ctx context.Context, inventory *image.Image, o migrate.Options) (blockers, warnings []migrate.Finding, err error) {
	if inventory.Workload == nil {
		return t.Target.Check(ctx, inventory, o)
	}
	ctx, cancel := withTimeout(ctx, managerTimeout)
	defer cancel()
	a := t.newArrival(engine.TargetConfig{Inventory: inventory, Options: o})
	blockers, warnings = a.check(ctx, t.Target)
	blockers, err = a.preview(ctx, t.Target, blockers)
	return blockers, appendNew(warnings, a.warnings()), err
}

// Reserve implements [engine.Receiver].
func (t *Target) Reserve(ctx context.Context, c engine.TargetConfig) (in engine.Incoming, blockers, warnings []migrate.Finding, err error) {
	if c.Inventory.Workload == nil {
		return t.Target.Reserve(ctx, c)
	}
	ctx, cancel := withTimeout(context.WithoutCancel(ctx), managerTimeout) // the caller's timeout is meant for a skeleton alone
	defer cancel()
	a := t.newArrival(c)
	if blockers, _ = a.check(ctx, t.Target); len(blockers) > 0 {
		blockers, err = a.preview(ctx, t.Target, blockers)
		return nil, blockers, nil, err
	}
	if blockers, warnings, err = a.reserve(ctx); err == nil && len(blockers) == 0 {
		return a, nil, appendNew(a.warnings(), warnings), nil
	}
	return nil, blockers, warnings, errors.Join(err, a.Release(context.WithoutCancel(ctx)))
}

// Recover implements [engine.Receiver].
func (t *Target) Recover(ctx context.Context, data json.RawMessage, save func(json.RawMessage) error) (engine.Incoming, error) {
	a, plans := &arrival{managers: t.Managers}, plansIn(data)
	for at, save := range group.Savers(plans, save) {
		if plans[at] == nil { // the agent died before it began
			continue
		}
		stored, err := engine.DecodePlan[storedPlan](plans[at])
		if err != nil || stored.Managed == nil {
			return t.Target.Recover(ctx, data, save)
		}
		i := new(incoming)
		if err := i.recover(t.Managers, stored, save); err != nil {
			return nil, err
		}
		a.members = append(a.members, i)
	}
	a.join()
	for _, i := range a.members {
		var err error
		if i.Incoming, err = i.receiver().Recover(ctx, i.enginePlan, i.saveEngine); err != nil {
			return nil, err
		}
	}
	return a, nil
}

// The file groups/MIGRATION has the size of an arriving group. Post-copy needs it after the journal's plan is gone.

func (m *Managers) sizeFile(migration string) string {
	return filepath.Join(m.host.Dir, "groups", migration)
}

// memberIDs returns the names under which the engines know an arriving migration.
func (m *Managers) memberIDs(migration string) ([]string, error) {
	ids := []string{migration}
	if m.host.Dir == "" {
		return ids, nil
	}
	text, err := os.ReadFile(m.sizeFile(migration))
	if err != nil {
		return ids, procfs.UnlessGone(err)
	}
	size, err := strconv.Atoi(string(text))
	for at := 1; at < size; at++ {
		ids = append(ids, engine.MemberID(migration, at))
	}
	return ids, err
}

// FetchMemory implements [engine.MemoryFetcher], as do the following methods.
func (t *Target) FetchMemory(ctx context.Context, migration string, conn net.Conn) error {
	switch ids, err := t.Managers.memberIDs(migration); {
	case err != nil:
		return errors.Join(err, conn.Close())
	case len(ids) > 1:
		return group.FetchMemory(ctx, t.Target, migration, len(ids), conn)
	}
	return t.Target.FetchMemory(ctx, migration, conn)
}

func (t *Target) AwaitMemory(ctx context.Context, migration string) (migrate.PostCopy, error) {
	ids, err := t.Managers.memberIDs(migration)
	if err != nil {
		return migrate.PostCopy{}, err
	}
	return group.AwaitMemory(ctx, t.Target, migration, len(ids))
}

func (t *Target) AbandonMemory(migration string, why error) error {
	ids, err := t.Managers.memberIDs(migration)
	for _, id := range ids {
		err = errors.Join(err, t.Target.AbandonMemory(id, why))
	}
	return err
}

func (t *Target) ForgetMemory(migration string) error {
	ids, err := t.Managers.memberIDs(migration)
	for _, id := range ids {
		err = errors.Join(err, t.Target.ForgetMemory(id))
	}
	if err != nil || len(ids) == 1 {
		return err
	}
	return os.Remove(t.Managers.sizeFile(migration))
}
