package systemd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
)

// Check implements [sandbox.Manager].
func (Manager) Check(ctx context.Context, in *sandbox.Instance) error {
	spec, err := sandbox.SpecOf[unitSpec](in)
	if err := errors.Join(err, checkVersion(ctx)); err != nil {
		return err
	}
	var p properties
	err = command.Await(ctx, in.Name+" to find out whether this host has its address", func() (_ bool, err error) {
		p, err = show(ctx, in.Name)
		return !p.deciding(), err
	})
	switch {
	case err != nil:
		return err
	case !strings.HasSuffix(in.Name, ".service"):
		return fmt.Errorf("%s is not a service", in.Name)
	}
	if err := p.checkInstalled(in.Name, spec.Digest); err != nil {
		return err
	}
	if !p.stopped() || command.Exists(dropIn(in.Name)) {
		return sandbox.Refusef("stop it there with systemctl stop "+in.Name, "%s is already %s on the destination", in.Name, p["ActiveState"])
	}
	in.Created = missingDirectories(p, spec.Directories)
	errs := []error{p.checkRuntimeDirectories(in.Name), p.checkConflicts(ctx), checkTriggers(ctx, spec.Triggers), checkFiles(in.Name, spec.Files), checkRunFiles(spec.RunFiles)}
	for _, a := range spec.Accounts {
		errs = append(errs, a.check(in.Name))
	}
	for _, s := range spec.Unclear {
		errs = append(errs, checkSample(in.Name, &s))
	}
	return errors.Join(errs...)
}

func checkVersion(ctx context.Context) error {
	version, err := Systemctl(ctx, "--version")
	if err != nil {
		return err
	}
	var number int
	if _, err := fmt.Sscanf(version, "systemd %d", &number); err != nil {
		return fmt.Errorf("parsing the output of systemctl --version: %w", err)
	}
	if number < 247 {
		return sandbox.Refusef("upgrade to systemd 247 or later", "systemd has the unsupported version %d", number)
	}
	return nil
}

// checkInstalled refuses a unit that is missing, or whose files do not have the source's digest.
func (p properties) checkInstalled(unit, want string) error {
	if p["LoadState"] != "loaded" {
		return sandbox.Refusef("install or unmask it there, and leave it stopped", "%s is %s on the destination", unit, p["LoadState"])
	}
	digest, err := p.digest()
	if err == nil && digest != want {
		return sandbox.Refusef("make the output of systemctl cat "+unit+" the same on both hosts", "%s or its drop-ins differ on the destination", unit)
	}
	return err
}

// checkConflicts refuses a service whose start would stop other units.
func (p properties) checkConflicts(ctx context.Context) error {
	names := p.related("Conflicts", "ConflictedBy")
	others, err := showEach(ctx, "ActiveState", names)
	for _, unit := range names {
		if err == nil && !others[unit].stopped() {
			return sandbox.Refusef("stop it there, or choose another host", "starting %s would stop %s on the destination, which conflicts with it", p["Id"], unit)
		}
	}
	return err
}
