package resource

import (
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/cgroup"
)

// controlGroups: what the control groups of a tree hold it to (cgroups(7)). At the destination it is in a group of its
// own, which has the limits of the inventory.
var controlGroups = processKind{
	name:        "control groups",
	dumpsInTurn: true,
	dump: func(d *ProcessDump) error {
		if !d.Inspect || d.Process != &d.image.Processes[0] { // all are in the same
			return nil
		}
		groups, err := cgroup.Of(d.Proc.PID)
		if err != nil {
			return err
		}
		defer d.about("")() // the process itself moves as it is
		limits, left := cgroup.Read(groups)
		// That of the session, "/autogroup-12 nice 5", if the kernel makes groups of sessions (sched(7)).
		text, err := d.Proc.Read("autogroup")
		if _, nice, ok := strings.Cut(strings.TrimSpace(string(text)), " nice "); err == nil && ok && nice != "0" {
			left = append(left, "nice "+nice+" of its session")
		}
		hint := "limit its control group there"
		if d.CarryLimits {
			d.image.Limits = limits
		} else if len(limits) > 0 {
			left = append(left, limits.String())
			if !d.Checkpoint {
				hint = "--carry-limits has those of memory, processors and threads go along"
			}
		}
		if len(left) > 0 {
			d.Warn(migrate.CodeLost, hint, "control groups hold process %d to limits that stay behind: %s", d.Proc.PID, strings.Join(left, ", "))
		}
		return nil
	},
}
