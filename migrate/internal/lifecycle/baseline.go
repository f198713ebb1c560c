package lifecycle

import (
	"context"
	"errors"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/parasite"
)

// settingKinds are the kinds that a baseline holds.
var settingKinds = slices.DeleteFunc(slices.Clone(processKinds), func(k kind.Process) bool { return k.Refresh == nil })

// TakeBaseline reads the settings of one stopped process, so that a later Dump can prove them unchanged.
// It calls mapScratch before it injects anything, and has released that memory when it returns.
func TakeBaseline(ctx context.Context, d *kind.TreeDump, target *parasite.Process, mapScratch func() error) error {
	err := d.TakeBaseline(target, func(d *kind.TreeDump, h kind.Held) (bool, error) {
		if mm.HasRings(d, h.PID) || task.CheckCode(d, []*parasite.Process{target}) != nil {
			return false, nil //nolint:nilerr // the full dump reports it
		}
		p := &d.Image.Processes[0]
		p.PID = h.PID
		noteThreads(d, p, target)
		if err := notePlace(d, p); err != nil || p.Shares != 0 {
			return false, err
		}
		if err := mapScratch(); err != nil {
			return false, err
		}
		if err := d.ReadProcesses(ctx, settingKinds, []kind.Held{h}); err != nil {
			return false, errors.Join(err, target.ReleaseScratch(ctx))
		}
		return task.CanProve(d, p, h), nil
	})
	if errors.Is(err, kind.ErrTryAgain) {
		return nil
	}
	return err
}
