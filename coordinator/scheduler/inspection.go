package scheduler

import (
	"context"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// An Inspection is what a source has told of a process, without a migration. It may be used by many goroutines.
type Inspection struct {
	s         *Scheduler
	look      look
	inventory inventory
	found     found
}

// Inspect has a process looked at, for which it is stopped a moment. It fails only if ctx ends.
func (s *Scheduler) Inspect(ctx context.Context, pid int, from string, options migrate.Options) (*Inspection, error) {
	return s.InspectFor(ctx, pid, from, "", options)
}

// InspectFor is Inspect for a likely destination, which saves [Inspection.To] a second storage plan. to may be empty, or [migrate.AnyHost].
func (s *Scheduler) InspectFor(ctx context.Context, pid int, from, to string, options migrate.Options) (*Inspection, error) {
	limited, cancel := context.WithTimeout(ctx, s.timing.Preflight)
	defer cancel()
	i := &Inspection{s: s, look: look{pid: pid, from: from, to: to, options: options}}
	if to == migrate.AnyHost {
		i.look.to, i.look.anyHost = "", true
	}
	i.inventory = s.lookAtSource(limited, i.look, &i.found)
	said := slices.Contains(codesOf(i.found.blockers), migrate.CodeBusy) // by the agent
	if holder, ok := s.log.Holder(from, pid); ok && !said {
		i.found.blockers = append(i.found.blockers, migrate.Busy(holder.ID, from, pid))
	}
	return i, ctx.Err()
}

// Away answers whether the process could leave its host.
func (i *Inspection) Away() migrate.Check { return i.found.check() }

// To answers whether it could move to a host, which reserves nothing. It fails only if ctx ends.
func (i *Inspection) To(ctx context.Context, host string) (migrate.Check, error) {
	limited, cancel := context.WithTimeout(ctx, i.s.timing.Preflight)
	defer cancel()
	l, f := i.look, i.found
	l.to, f.blockers, f.warnings = host, slices.Clone(f.blockers), slices.Clone(f.warnings)
	for _, findings := range [][]migrate.Finding{f.blockers, f.warnings} {
		for n := range findings { // the source was inspected without a destination
			findings[n].Hint = strings.Replace(findings[n].Hint, migrate.HintRoute+"`", "--to "+host+"`", 1)
		}
	}
	if host != i.look.to && f.storagePlan != nil {
		i.s.planStorageFor(limited, l, &f)
	}
	i.s.lookAtTarget(limited, l, i.inventory, &f)
	return f.check(), ctx.Err()
}

func (f found) check() migrate.Check {
	return migrate.Check{
		Movable:  len(f.blockers) == 0,
		Blockers: append([]migrate.Finding{}, f.blockers...),
		Warnings: append([]migrate.Finding{}, f.warnings...),
		Tree:     append([]migrate.Process{}, f.tree...),
		Objects:  migrate.Classify(f.objects, f.blockers, f.warnings),
		Storage:  f.storage,

		ServedAddresses: f.served, AmbiguousAddresses: f.ambiguous,
	}
}
