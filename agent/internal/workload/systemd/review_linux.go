package systemd

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/basesystem"
	"github.com/pagurus-project/pagurus/migrate"
)

// unreviewedSettings returns the assignments, as KEY=VALUE, that take effect and are not known to be safe.
func unreviewedSettings(all []setting) (found []string) {
	last := make(map[string]string)
	for _, s := range all {
		hasPrefix := func(prefix string) bool { return strings.HasPrefix(s.key, prefix) }
		ignored := s.section == "Install" || strings.HasPrefix(s.section, "X-") || hasPrefix("X-")
		if !ignored && !reviewed[s.section][s.key] && !slices.ContainsFunc(reviewedPrefixes[s.section], hasPrefix) {
			last[s.key] = s.value
		}
	}
	for _, key := range slices.Sorted(maps.Keys(last)) {
		if value := last[key]; value != "" && !slices.Contains(reviewedValues[key], strings.ToLower(value)) {
			found = append(found, key+"="+migrate.Clip(value, 100))
		}
	}
	return found
}

var unitList = regexp.MustCompile(`^("?[\w:.@\\-]+\.(service|socket|target|device|mount|automount|swap|timer|path|slice|scope)"? ?)+$`)

// unreviewed returns a unit's settings and dependencies that are not known to be safe. Other units can add dependencies.
func (p properties) unreviewed() ([]string, error) {
	settings, err := p.settings()
	found := unreviewedSettings(settings)
	if !p.hasMain() { // the command has left a daemon behind
		found = slices.DeleteFunc(found, func(s string) bool { return s == "Type=oneshot" })
	}
	for _, key := range slices.Sorted(maps.Keys(p)) {
		named := slices.ContainsFunc(found, func(s string) bool { return strings.HasPrefix(s, key+"=") })
		if !named && !reviewedDependencies[key] && !reviewed["Service"][key] && unitList.MatchString(p[key]) {
			found = append(found, key+"="+migrate.Clip(p[key], 100))
		}
	}
	return found, err
}

// reviewUnit reports what is not known to be safe in the service or in one of its triggers.
// except names settings that are safe for this unit.
func (d *description) reviewUnit(p properties, except ...string) error {
	found, err := p.unreviewed()
	for _, assignment := range found {
		if key, _, _ := strings.Cut(assignment, "="); slices.Contains(except, key) {
			continue
		}
		d.degrade("remove the setting on both hosts, or "+hintRestart, "%s has %s, which a migration is not known to preserve", p["Id"], assignment)
	}
	return err
}

// review checks the service's settings, and reports the effects of its migration on other units.
func (d *description) review(ctx context.Context) error {
	if err := d.reviewUnit(d.unit); err != nil {
		return err
	}
	others, err := showEach(ctx, leaderProperties+",SubState", d.unit.related("BoundBy", "RequiredBy", "ConsistsOf", "Requires", "BindsTo", "Wants", "Upholds"))
	active := func(servicesOnly bool, dependencies ...string) string {
		return strings.Join(slices.DeleteFunc(d.unit.related(dependencies...), func(unit string) bool {
			daemon := strings.HasSuffix(unit, ".service") && others[unit]["SubState"] == "running" && !basesystem.IsService(unit)
			return d.migrates(unit) || others[unit].stopped() || servicesOnly && !daemon
		}), ", ")
	}
	if err != nil {
		return err
	}
	if units := active(false, "BoundBy"); units != "" {
		d.degrade(hintBound(strings.Split(units, ", "), others), "systemd would stop the units that are bound to %s on the source: %s", d.Name, units)
	}
	if units := active(true, "RequiredBy", "ConsistsOf"); units != "" {
		d.Warn(migrate.CodeLost, "migrate them too, or have them use a service address", "units that depend on %s keep running on the source without it: %s", d.Name, units)
	}
	if units := active(true, "Requires", "BindsTo", "Wants", "Upholds"); units != "" {
		d.Warn(migrate.CodeDegraded, "to migrate them instead, add their main processes with --with", "the destination starts its own copies of the services that %s needs: %s", d.Name, units)
	}
	return nil
}

// hintBound names the flags that migrate bound units too, if all of them can be.
func hintBound(names []string, units map[string]properties) string {
	if slices.ContainsFunc(names, basesystem.IsService) {
		return "remove that dependency"
	}
	var flags []string
	for _, name := range names {
		pid, _ := units[name].leader() // only a service has one
		if flags = append(flags, fmt.Sprint("--with ", pid)); pid == 0 {
			return "stop them first"
		}
	}
	return "add " + strings.Join(flags, " ") + " to migrate them too, or stop them first"
}
