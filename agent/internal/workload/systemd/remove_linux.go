package systemd

import (
	"context"
	"errors"
	"os"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
)

// Remove implements [sandbox.Manager].
func (Manager) Remove(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[unitSpec](in)
	switch {
	case err != nil:
	case in.Migration == "":
		err = retire(ctx, in.Name, &spec)
	case in.ID != "" && command.Exists(dropIn(in.Name)):
		err = withdraw(ctx, in)
	}
	if err != nil {
		return err
	}
	return revert(ctx, spec.units(in.Name))
}

// stop stops units one after the other, and no others.
func stop(ctx context.Context, units []string) error {
	for _, unit := range units {
		if _, err := Systemctl(ctx, "stop", alone, "--", unit); err != nil {
			return err
		}
		_, _ = Systemctl(ctx, "reset-failed", "--", unit) // fails if it is no longer loaded
	}
	return nil
}

// retire stops a service that runs on the destination now, with its triggers. If systemd has restarted it since
// the freeze, that is a second copy, and is stopped too.
func retire(ctx context.Context, service string, spec *unitSpec) error {
	var active []string
	for _, unit := range slices.Backward(spec.units(service)) {
		p, err := show(ctx, unit)
		if err != nil {
			return err
		}
		if err := fence(spec.Fence, unit); err != nil {
			return err
		}
		if p.stopped() {
			continue
		}
		settings, _ := p.inertSettings() // its own conditions do not matter, and its files may be gone
		if err := override(unit, settings); err != nil {
			return err
		}
		active = append(active, unit)
	}
	if len(active) > 0 {
		if err := reload(ctx); err != nil {
			return err
		}
	}
	if err := stop(ctx, active); err != nil {
		return err
	}
	removeRunFiles(spec.RunFiles)
	return releaseBoot(ctx, service, spec)
}

// withdraw undoes Prepare and Start.
func withdraw(ctx context.Context, in *sandbox.Instance) error {
	if err := errors.Join(procfs.UnlessGone(os.Remove(gate(in.Name))), stop(ctx, append(slices.Clone(in.Started), in.Name))); err != nil {
		return err
	}
	removeDirectories(in.Created)
	return nil
}
