package plan

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/coordinator/fleet"
	"github.com/pagurus-project/pagurus/migrate"
)

// resolve sets the PID of a request that names a container or unit, or adds a blocker.
func (p *Planner) resolve(ctx context.Context, d *draft) error {
	if d.Workload == "" {
		return nil
	}
	all, err := p.processesOf(ctx, d.From)
	if silent, is := errors.AsType[*fleet.SilentError](err); is {
		d.blockers = append(d.blockers, unlisted(silent))
		return nil
	} else if err != nil {
		return err
	}
	what := strings.Replace(d.Workload, "/", " ", 1)
	switch found := slices.DeleteFunc(slices.Clone(all), func(p migrate.Process) bool { return p.Workload != d.Workload }); len(found) {
	case 0:
		hint := "see migratectl ps"
		if unit, ok := strings.CutPrefix(d.Workload, migrate.UnitPrefix); ok {
			hint += "; if that is an alias, use the name that `systemctl show -P Id " + migrate.ShellQuote(unit) + "` prints"
		}
		d.blockers = append(d.blockers, migrate.Findingf(migrate.CodeNoSuchProcess, hint, "%s is not running on %s", what, d.From))
	case 1:
		d.PID, d.start = found[0].PID, found[0].Start
	default: // in different runtimes
		d.blockers = append(d.blockers, migrate.Findingf(migrate.CodeWorkload, "specify a PID from migratectl ps", "%s is ambiguous: %d containers on %s have that name", what, len(found), d.From))
	}
	return nil
}
