package systemd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/basesystem"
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
	errs := []error{p.checkInstalled(in.Name, spec.Digest, spec.Script)}
	if p["LoadState"] != "loaded" {
		return errs[0]
	}
	if !p.stopped() || command.Exists(dropIn(in.Name)) {
		hint := "stop it there with systemctl stop " + in.Name
		if basesystem.IsService(in.Name) {
			hint = "it belongs to the base system, and each host runs its own"
		}
		errs = append(errs, sandbox.Refusef(hint, "%s is already %s on the destination", in.Name, p["ActiveState"]))
	} else { // these would only repeat that
		errs = append(errs, p.checkRuntimeDirectories(in.Name), checkRunFiles(spec.RunFiles))
	}
	in.Created = missingDirectories(p, spec.Directories)
	errs = append(errs, p.checkConflicts(ctx), checkTriggers(ctx, in.Name, &spec), checkFiles(in.Name, spec.Files), p.checkDependences(&spec), checkKeys(in.Name, &spec))
	for _, a := range spec.Accounts {
		errs = append(errs, a.check(in.Name))
	}
	for _, s := range spec.Unclear {
		errs = append(errs, checkSample(in.Name, &s))
	}
	return errors.Join(errs...)
}

// Advise implements [sandbox.Adviser].
func (Manager) Advise(ctx context.Context, in *sandbox.Instance) (a sandbox.Advice, err error) {
	spec, err1 := sandbox.SpecOf[unitSpec](in)
	units, err2 := ShowAll(ctx, "LoadState,ActiveState,BindPaths,BindReadOnlyPaths,RootDirectory,RootImage", []string{in.Name})
	if err := errors.Join(err1, err2); err != nil {
		return a, err
	}
	p := units[0]
	a.Idle, a.Sockets = p["LoadState"] == "loaded" && p.stopped() && p["RootDirectory"]+p["RootImage"] == "", len(spec.sockets()) > 0
	a.Hidden = slices.Collect(maps.Keys(properties{"BindPaths": p["BindPaths"] + " " + p["BindReadOnlyPaths"]}.binds()))
	a.Warnings, err = compareConfiguration(in.Name, &spec)
	a.Warnings = append(a.Warnings, warnOfDevices(spec.Devices)...)
	return a, err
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
func (p properties) checkInstalled(unit, want, script string) error {
	if p["LoadState"] != "loaded" {
		return sandbox.Refusef("install or unmask it there, and leave it stopped", "%s is %s on the destination", unit, p["LoadState"])
	}
	digest, err := p.digest()
	if script != "" {
		want = script
		digest, err = p.sourceDigest()
	}
	if err == nil && digest != want {
		return sandbox.Refusef("make "+cmp.Or(p.initScript(), "the output of systemctl cat "+unit)+" the same on both hosts", "%s or its drop-ins differ on the destination", unit)
	}
	return err
}

// checkConflicts refuses a service whose start would stop other units.
func (p properties) checkConflicts(ctx context.Context) error {
	names := p.related("Conflicts", "ConflictedBy")
	others, err := showEach(ctx, "ActiveState", names)
	for _, unit := range names {
		if err == nil && !others[unit].stopped() {
			return sandbox.Refusef(map[bool]string{false: "stop it there, or "}[basesystem.IsService(unit)]+"choose another host", "starting %s would stop %s on the destination, which conflicts with it", p["Id"], unit)
		}
	}
	return err
}
