package systemd

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/internal/atomicfile"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
)

// If other units can start a service that has left, the source gets a fence: a drop-in whose condition fails as long as
// the drop-in exists. Unlike a mask, it works wherever the unit file is, and does not fail the units that require the service.

const fenceName = "zz-pagurus-departed.conf"

// persistentDir holds the units and drop-ins that survive a reboot. Tests replace it.
var persistentDir = "/etc/systemd/system"

func fencePath(dir, unit string) string { return filepath.Join(dir, unit+".d", fenceName) }

// fence writes a unit's fence into a unit directory, unless that is empty.
func fence(dir, unit string) error {
	if dir == "" {
		return nil
	}
	path := fencePath(dir, unit)
	return writeDropIn(path, "# Written by migrate-agent: this unit has migrated to another host. The file is removed when it returns.\n"+
		"# Delete it to start the unit here anyway.\n[Unit]\nConditionPathExists=!"+literal(path)+"\n", atomicfile.Write)
}

// liftFences removes those of a service and of all its triggers.
func liftFences(ctx context.Context, service string) error {
	p, err1 := show(ctx, service)
	installed, err2 := readInstalledUnits(ctx)
	err := errors.Join(err1, err2)
	for _, unit := range append(installed.triggersOf(p), service) {
		err = errors.Join(err, removeDropIn(fencePath(sd.RunDir, unit)), removeDropIn(fencePath(persistentDir, unit)))
	}
	return err
}

// fenced reports a unit that a boot cannot start.
func (p properties) fenced() bool { return command.Exists(fencePath(persistentDir, p["Id"])) }

// pullers are the dependencies by which other units start a unit.
var pullers = []string{"WantedBy", "RequiredBy", "UpheldBy", "BoundBy", "OnSuccessOf", "OnFailureOf"}

// bootTargets are started by every boot, and not again.
var bootTargets = words("default.target graphical.target multi-user.target basic.target sysinit.target sockets.target timers.target paths.target")

// enabled reports a unit that systemctl disable keeps from starting at boot.
func (p properties) enabled() bool {
	return p["UnitFileState"] == "enabled" || p.initScript() != "" && slices.ContainsFunc(p.related("WantedBy"), func(unit string) bool { return bootTargets[unit] })
}

// findStarters decides how the source is kept from starting a second copy, and what the destination's boot takes over.
func (d *description) findStarters(ctx context.Context) error {
	names := d.spec.units(d.Name)
	units, err := showEach(ctx, bootProperties, names)
	if err != nil {
		return err
	}
	starters := d.installed.starters(append(strings.Fields(d.unit["Names"]), names...)...)
	var reasons []string
	for i, name := range names {
		p := units[name]
		starters = appendNew(starters, slices.DeleteFunc(p.related(pullers...), func(other string) bool { return bootTargets[other] && p.enabled() })...)
		why, err := bootReason(ctx, name, names)
		switch {
		case err != nil:
			return err
		case why == "":
			continue
		case !d.options.TransferBoot:
		case !p.enabled():
			d.spec.Boot = append(d.spec.Boot, name)
		case i == 0:
			d.spec.Enable = true
		default:
			d.spec.Triggers[i-1].Enable = true
		}
		reasons = append(reasons, name+" "+why)
	}
	if len(reasons) > 0 {
		d.warnBoot(strings.Join(reasons, ", and "))
	}
	// A companion that starts the service is stopped, but could be started again.
	if starters = slices.DeleteFunc(starters, func(unit string) bool { return slices.Contains(names, unit) }); len(starters) > 0 {
		d.planFence(starters, len(reasons) > 0 && !d.options.TransferBoot)
	}
	return nil
}

func (d *description) warnBoot(reason string) {
	d.Review = d.unit.addressWarnings
	if d.options.TransferBoot {
		d.Warn(migrate.CodeSupervised, "no action needed", "%s: the destination's boot will start it, and the source's will not", reason)
	} else {
		d.Warn(migrate.CodeSupervised, "use --transfer-boot to have the destination start it instead", "%s: the source would start a second copy at boot", reason)
	}
}

// planFence leaves the next boot as it is if untilBoot is set.
func (d *description) planFence(starters []string, untilBoot bool) {
	if d.spec.Fence = persistentDir; untilBoot {
		d.spec.Fence = sd.RunDir
	}
	var files []string
	for _, unit := range d.spec.units(d.Name) {
		files = append(files, migrate.ShellQuote(fencePath(d.spec.Fence, unit)))
	}
	slices.Sort(starters)
	d.Warn(migrate.CodeSupervised, "to start it there anyway, run `rm "+strings.Join(files, " ")+" && systemctl daemon-reload` on the source",
		"the source will skip every start of %s until it returns, because other units can start it: %s", d.Name, migrate.Clip(strings.Join(starters, ", "), 200))
	if upholders := d.unit["UpheldBy"]; upholders != "" {
		d.Warn(migrate.CodeSupervised, "start them on the destination afterwards", "the units that uphold %s do not migrate: %s", d.Name, upholders)
	}
}

// bootReason returns why a boot starts a unit, as a predicate, or "". It does not follow dependencies through the ignored units.
func bootReason(ctx context.Context, unit string, ignored []string) (string, error) {
	seen := slices.Clone(ignored)
	first := make(map[string]string) // the unit's own puller on the way to each other one
	for queue := []string{unit}; len(queue) > 0; {
		level, err := showEach(ctx, bootProperties, queue)
		if err != nil {
			return "", err
		}
		var next []string
		for _, name := range queue {
			p := level[name]
			switch {
			case p.enabled() && name == unit:
				return "is enabled", nil
			case p.enabled() || bootTargets[name]:
				return "is pulled in by " + first[name], nil
			case p.unavailable():
				continue
			}
			for _, other := range p.related(append([]string{"TriggeredBy"}, pullers...)...) {
				if !slices.Contains(seen, other) {
					seen, next, first[other] = append(seen, other), append(next, other), cmp.Or(first[name], other)
				}
			}
		}
		queue = next
	}
	return "", nil
}

// enabledUnits returns the units whose enablement migrates.
func (s *unitSpec) enabledUnits(service string) (units []string) {
	if s.Enable {
		units = append(units, service)
	}
	for _, t := range s.Triggers {
		if t.Enable {
			units = append(units, t.Name)
		}
	}
	return units
}

// releaseBoot is the source's part of --transfer-boot. The fence covers the units that others pull in.
func releaseBoot(ctx context.Context, service string, spec *unitSpec) (err error) {
	if units := spec.enabledUnits(service); len(units) > 0 {
		_, err = Systemctl(ctx, append([]string{"disable", "--no-reload", "--"}, units...)...)
	}
	return err
}

// takeBoot is the destination's part.
func takeBoot(ctx context.Context, service string, spec *unitSpec) error {
	if units := spec.enabledUnits(service); len(units) > 0 {
		if _, err := Systemctl(ctx, append([]string{"enable", "--"}, units...)...); err != nil {
			return err
		}
	}
	for _, unit := range spec.Boot {
		why, err := bootReason(ctx, unit, spec.units(service))
		if err == nil && why == "" {
			_, err = Systemctl(ctx, "add-wants", "--", "multi-user.target", unit)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
