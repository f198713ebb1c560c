package target

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/datadir"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
)

// addRemembered adds the directories that the source carries because they arrived there with the process.
// They are subject to the same checks as directories that the user names.
func addRemembered(o *migrate.Options, report *datadir.Report) error {
	if report == nil {
		return nil
	}
	for _, dir := range report.Remembered {
		if err := (migrate.Options{CarryFiles: migrate.CarryMissing, CarryDirectories: []string{dir}}).Validate(); err != nil {
			return err
		}
		o.CarryFiles, o.CarryDirectories = cmp.Or(o.CarryFiles, migrate.CarryMissing), append(slices.Clip(o.CarryDirectories), dir)
	}
	return nil
}

// toRemember returns the directories that the process's next migration carries by default. A manager lists its volumes
// anew each time. Of several plain trees, it is not known which one a directory belongs to; a unit keeps its companions' directories.
func toRemember(c *Config) []string {
	if len(c.Options.With) > 0 && c.Inventory.Workload == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.Options.CarryDirectories), func(dir string) bool {
		return c.Inventory.Workload != nil && slices.Contains(c.Inventory.Workload.Carried, dir)
	})
}

// rememberDirectories writes the ledger entry of a process that has arrived. It may be repeated.
func (s *Shell) rememberDirectories() error {
	pid := stale.Workload
	if s.plan.Member == 0 {
		if len(s.plan.Carried) == 0 {
			return nil
		}
		pid = s.plan.PIDs[0]
	}
	if err := stale.LedgerIn(s.host.kept).Remember(pid, s.plan.Carried); err != nil {
		return kind.Minor(fmt.Errorf("the list of carried directories, which the next migration must name again: %w", err))
	}
	return nil
}
