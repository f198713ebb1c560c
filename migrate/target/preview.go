package target

import (
	"context"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/file"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
)

// A UnitView says how a unit, once it is started, will see this host differently from the agent.
type UnitView struct {
	Hidden  []string // paths that will have other content
	Sockets bool     // systemd may hold its ports
	Records string   // as in [Host.CheckUnitData]
}

// PreviewUnit finds most blockers of Reserve without a placeholder, so that a check or a refusal can list them with the
// others: those about the processes' settings, their ports, and the host's files that they have open.
func (h *Host) PreviewUnit(ctx context.Context, inventory *image.Image, o migrate.Options, view UnitView) ([]migrate.Finding, error) {
	report, err := datadir.Attached(inventory)
	if err != nil || report == nil {
		return nil, err
	}
	w, c := inventory.Workload, h.newCheck(ctx, inventory, o, nil)
	if c.Storage, err = h.newStorage(report, o, &managed{}, ""); err != nil {
		return nil, err
	}
	c.Storage.Stale = stale.In(view.Records).Index()
	c.Storage.Stale.Fresh = func(path string) bool { return isRecreated(path) || strings.HasPrefix(path, "/run/") }
	hidden := slices.Concat(view.Hidden, w.Layers, w.Borrowed, o.CarryDirectories, []string{"/proc", "/sys", "/dev", "/tmp", "/var/tmp", "/run/credentials"})
	for i := range inventory.Files {
		f := &inventory.Files[i]
		isPort := (f.TCP != nil || f.UDP != nil) && !view.Sockets && !w.Has("net")
		if isPort || f.Kind == image.FileRegular && f.Identity != nil && datadir.Enclosing(hidden, f.Path) == "" {
			lifecycle.CheckFile(c, f)
		}
	}
	file.CheckSiblings(c)
	lifecycle.CheckProcesses(c)
	c.Blockers = slices.DeleteFunc(c.Blockers, func(f migrate.Finding) bool { return f.Code == migrate.CodeFileMissing }) // the start creates directories
	c.Shorten()
	return c.Blockers, nil
}
