package drain

import (
	"context"
	"slices"

	"github.com/pagurus-project/pagurus/coordinator/plan"
	"github.com/pagurus-project/pagurus/migrate"
)

// placeWithCohort restricts a request to the destination of its cohort. The first migration of a cohort
// needs a host that takes the others too: half of a service works on neither host.
func (k *Keeper) placeWithCohort(ctx context.Context, d *migrate.Drain, t *migrate.DrainedTree, planned []migrate.PlannedTree, r *plan.Request) error {
	var host string
	host, r.Prefer = destinationOf(d, t)
	parts := slices.DeleteFunc(slices.Clone(planned), func(p migrate.PlannedTree) bool { return t.Cohort == 0 || p.Cohort != t.Cohort || p.With != 0 })
	if host == "" && len(parts) > 1 && len(r.Blockers) == 0 {
		var err error
		if host, r.Blockers, err = k.commonHost(ctx, parts, *r); err != nil {
			return err
		}
	}
	if among := r.Among; host != "" {
		r.Among = func(name string) bool { return name == host && among(name) }
	}
	return nil
}

// commonHost tries the hosts that take the first part, best first. If none takes all, it returns the blockers of the best.
func (k *Keeper) commonHost(ctx context.Context, parts []migrate.PlannedTree, r plan.Request) (host string, blockers []migrate.Finding, err error) {
	const mostHosts = 5
	var tried []string
	among := r.Among
	r.Among = func(name string) bool {
		return among(name) && !slices.Contains(tried, name) && (host == "" || name == host)
	}
hosts:
	for ; len(tried) < mostHosts; tried, host = append(tried, host), "" {
		for i, p := range parts {
			r.PID, r.Options, r.Blockers = p.PID, p.Options, p.Blockers
			c, err := k.planner.Check(ctx, r)
			if err != nil {
				return "", nil, err
			} else if c.Movable {
				host = c.Placement[0].Host
				continue
			}
			for _, f := range c.Blockers {
				if f.Detail = nameOf(p.Process) + ", of the workloads that must go to one host: " + f.Detail; len(tried) == 0 {
					blockers = append(blockers, f)
				}
			}
			if i == 0 {
				break hosts
			}
			continue hosts
		}
		return host, nil, nil
	}
	return "", blockers, nil
}

// ready reports whether no tree of a planned migration is in another. Their tie may have appeared since that began.
func ready(d *migrate.Drain, p migrate.PlannedTree) bool {
	return !slices.ContainsFunc(d.Trees, func(t migrate.DrainedTree) bool {
		return t.State == migrate.TreeMoving && (t.PID == p.PID || slices.Contains(p.Options.With, t.PID))
	})
}
