package ns

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/cgroup"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// ControlGroups handles what the control groups of a tree hold it to (cgroups(7)). At the destination it is in a group of its
// own, which has the limits of the inventory.
var ControlGroups = kind.Process{
	Name:        "cgroups",
	DumpsInTurn: true,
	Dump: func(d *kind.ProcessDump) error {
		if !d.Inspect || d.Namespace.Managed() { // its manager sets the limits
			return nil
		}
		defer d.About("")() // the process itself moves as it is
		if first := &d.Image.Processes[0]; d.Process != first {
			return compareGroups(d, first.PID)
		}
		groups, err := cgroup.Of(d.Proc.PID)
		if err != nil {
			return err
		}
		limits, left := cgroup.Read(groups)
		// That of the session, "/autogroup-12 nice 5", if the kernel makes groups of sessions (sched(7)).
		text, err := d.Proc.Read("autogroup")
		if _, nice, ok := strings.Cut(strings.TrimSpace(string(text)), " nice "); err == nil && ok && nice != "0" {
			left = append(left, "autogroup nice "+nice+" of its session")
		}
		hint := "set the limits on its cgroup after the restore"
		if d.CarryLimits {
			d.Image.Limits = limits
		} else if len(limits) > 0 {
			left = append(left, limits.String())
			if !d.Checkpoint {
				hint = "--carry-limits migrates the memory, CPU and PID limits; set any others on the destination"
			}
		}
		if len(left) > 0 {
			d.Warn(migrate.CodeLost, hint, "process %d has cgroup limits that are not migrated: %s", d.Proc.PID, strings.Join(left, ", "))
		}
		return nil
	},
}

// ThawedSuffix names the sibling cgroup in which some processes of a frozen tree run injected calls. The two count as one.
const ThawedSuffix = ".thawed"

func samePath(a, b string) bool {
	return strings.TrimSuffix(a, ThawedSuffix) == strings.TrimSuffix(b, ThawedSuffix)
}

// compareGroups reports groups of version 1 that a process is in, and the first one of its tree is not. That of version 2 all have in common.
func compareGroups(d *kind.ProcessDump, first int) error {
	own, err := d.Proc.Read("cgroup")
	if others, _ := (procfs.Process{PID: first}).Read("cgroup"); err != nil || bytes.Equal(own, others) { // as mostly, and it stands still
		return err
	}
	groups, err := cgroup.Of(d.Proc.PID)
	if err != nil {
		return err
	}
	common, err := cgroup.Of(first)
	for _, g := range groups {
		if !slices.ContainsFunc(common, func(c cgroup.Group) bool { return c.Mount == g.Mount && samePath(c.Path, g.Path) }) {
			d.Warn(migrate.CodeLost, "set its limits on the destination after the migration", "process %d is in a separate cgroup, %s, which is not migrated", d.Proc.PID, filepath.Join(g.Mount, g.Path))
		}
	}
	return err
}
