package lifecycle

import (
	"context"
	"errors"
	"slices"

	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/state/mm"
	"github.com/pagurus-project/pagurus/migrate/internal/state/task"
	"github.com/pagurus-project/pagurus/migrate/internal/state/uring"
	"github.com/pagurus-project/pagurus/parasite"
)

// settingKinds are the kinds that a baseline holds.
var settingKinds = slices.DeleteFunc(slices.Clone(processKinds), func(k kind.Process) bool { return k.Refresh == nil })

// TakeBaseline reads the settings of one stopped process, so that a later Dump can prove them unchanged.
// It calls mapScratch before it injects anything, and has released that memory when it returns.
func TakeBaseline(ctx context.Context, d *kind.TreeDump, target *parasite.Process, mapScratch func() error) error {
	err := d.TakeBaseline(target, func(d *kind.TreeDump, h kind.Held) (string, error) {
		if mm.HasRings(d, h.PID) {
			return missRings, nil
		}
		if task.CheckCode(d, []*parasite.Process{target}) != nil {
			return "runs 32-bit code", nil //nolint:nilerr // the full dump reports it
		}
		p := &d.Image.Processes[0]
		p.PID = h.PID
		noteThreads(d, p, target)
		if err := notePlace(d, p); err != nil || p.Shares != 0 {
			return "shares its tables", err
		}
		if err := mapScratch(); err != nil {
			return "", err
		}
		if err := d.ReadProcesses(ctx, settingKinds, []kind.Held{h}); err != nil {
			return "", errors.Join(err, target.ReleaseScratch(ctx))
		}
		return task.WhyUnprovable(d, p, h), nil
	})
	if errors.Is(err, kind.ErrTryAgain) {
		return nil
	}
	return err
}

const missRings = "has AIO or packet rings"

// Prove sets the Baseline or the Miss of a process that cannot run, from what was Seen. Only one call runs at a time.
func Prove(d *kind.TreeDump, h *kind.Held) {
	switch h.Baseline, h.Miss = d.Witness.Prove(h.PID, h.Seen); {
	case h.Baseline == nil:
	case mm.HasRings(d, h.PID):
		h.Baseline, h.Miss = nil, missRings
	case h.Seen.UsesRing && len(mm.RingMappings(d, h.PID)) == 0:
		h.Baseline, h.Miss = nil, "has used an io_uring instance that it does not map"
	case !uring.AllIdle(d, h.PID): // its threads have to run, to complete them
		h.Baseline, h.Miss = nil, "has io_uring requests in flight"
	}
}
