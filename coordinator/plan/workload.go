package plan

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/migrate"
)

// resolve finds the processes of the containers, groups and units that a request names, or adds a blocker.
func (p *Planner) resolve(ctx context.Context, d *draft) error {
	if d.Workload == "" && !slices.ContainsFunc(d.options.Workloads, migrate.IsGroup) {
		return nil
	}
	all, err := p.processesOf(ctx, d.From)
	if silent, is := errors.AsType[*fleet.SilentError](err); is {
		d.blockers = append(d.blockers, unlisted(silent))
		return nil
	} else if err != nil {
		return err
	}
	all = slices.DeleteFunc(slices.Clone(all), func(p migrate.Process) bool { return p.Group != "" && p.Role.Ignored() }) // a pod's infra container
	var mains []migrate.Process
	if d.Workload != "" {
		for _, name := range append([]string{d.Workload}, d.WithWorkloads...) {
			mains = append(mains, d.find(all, name)...)
		}
	} else if i := slices.IndexFunc(all, func(p migrate.Process) bool { return p.PID == d.PID }); i >= 0 && migrate.MatchesWorkload(d.options.Workloads, all[i].Group) {
		mains = append([]migrate.Process{all[i]}, d.find(all, all[i].Group)...)
	}
	if len(mains) == 0 || len(d.blockers) > 0 {
		return nil
	}
	d.PID, d.start = mains[0].PID, mains[0].Start
	for _, p := range mains {
		if p.PID != d.PID && !slices.Contains(d.options.With, p.PID) {
			d.options.With = append(slices.Clip(d.options.With), p.PID)
		}
	}
	return nil
}

// find returns the main processes of a workload or group, or adds a blocker.
func (d *draft) find(all []migrate.Process, name string) []migrate.Process {
	what := strings.Replace(name, "/", " ", 1)
	found := slices.DeleteFunc(slices.Clone(all), func(p migrate.Process) bool { return p.Workload != name && p.Group != name })
	instances := instancesOf(all, name)
	switch {
	case len(found) == 0 && len(instances) == 1:
		d.options.Workloads = append(slices.DeleteFunc(slices.Clone(d.options.Workloads), func(w string) bool { return w == name }), instances[0].Workload)
		return instances
	case len(found) == 0 && len(instances) > 1:
		d.blockers = append(d.blockers, migrate.Findingf(migrate.CodeNoSuchProcess, "name one, such as "+migrate.WorkloadFlag(instances[0].Workload),
			"%s has no processes of its own, but %d instances on %s", what, len(instances), d.From))
	case len(found) == 0:
		hint := "see migratectl ps"
		if unit, ok := strings.CutPrefix(name, migrate.UnitPrefix); ok {
			hint += "; an active unit without processes has nothing to migrate; if that is an alias, use the name that `systemctl show -P Id " + migrate.ShellQuote(unit) + "` prints"
		} else if pod, ok := strings.CutPrefix(name, migrate.PodPrefix); ok && !strings.Contains(pod, "/") {
			hint += "; name a Kubernetes pod as NAMESPACE/NAME"
		}
		d.blockers = append(d.blockers, migrate.Findingf(migrate.CodeNoSuchProcess, hint, "%s is not running on %s", what, d.From))
	case len(found) > 1 && !migrate.IsGroup(name): // in different runtimes
		d.blockers = append(d.blockers, migrate.Findingf(migrate.CodeWorkload, "specify a PID from migratectl ps", "%s is ambiguous: %d containers on %s have that name", what, len(found), d.From))
	}
	return found
}

// instancesOf returns the main processes of the template that a unit is named after, as postfix.service is.
func instancesOf(all []migrate.Process, name string) []migrate.Process {
	prefix := strings.TrimSuffix(name, ".service") + "@"
	return slices.DeleteFunc(slices.Clone(all), func(p migrate.Process) bool {
		return !strings.HasPrefix(name, migrate.UnitPrefix) || !strings.HasPrefix(p.Workload, prefix)
	})
}
