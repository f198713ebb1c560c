package ns

import (
	"cmp"
	"os"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/systemd"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

// companions maps the root of each companion of a unit to a process whose namespaces it must have.
type companions struct{ models map[int]int }

var companionsOf = kind.PerMigration(func() *companions { return &companions{make(map[int]int)} })

// NoteCompanion declares a further root, after NoteManaged. A plain one must be in the agent's namespaces.
func NoteCompanion(d *kind.TreeDump, pid int, unit bool) {
	d.Namespace.Several, companionsOf(d).models[pid] = true, os.Getppid()
	if unit {
		companionsOf(d).models[pid] = pid
	}
}

// CompanionModel returns the process whose namespaces a companion or its descendant must have, and 0 for any other process.
func CompanionModel(d *kind.TreeDump, pid int) int {
	for d.Namespace.Several && pid > 1 {
		if model, ok := companionsOf(d).models[pid]; ok {
			return model
		}
		stat, _ := procfs.Process{PID: pid}.Stat() // after an error the process counts as an orphan
		pid = stat.PPID
	}
	return 0
}

// modelOf returns the process whose namespaces a process of a workload must have.
func modelOf(d *kind.ProcessDump) int {
	return cmp.Or(CompanionModel(d.TreeDump, d.Proc.PID), d.Namespace.Member)
}

// checkOrphan reports an orphan of a companion. The destination would create it in the unit.
func checkOrphan(d *kind.ProcessDump) error {
	if !d.Namespace.Several || CompanionModel(d.TreeDump, d.Proc.PID) != 0 {
		return nil
	}
	own, err := d.Proc.Read("cgroup")
	if err != nil {
		return err
	}
	unit, err := procfs.Process{PID: d.Namespace.Member}.Read("cgroup")
	if err == nil && systemd.Cgroup(own) != systemd.Cgroup(unit) {
		d.Block(migrate.CodeProcessState, "try again after it has exited", "process %d has lost its parent, which --with has added to the migration", d.Proc.PID)
	}
	return err
}

// noteClockSkew is for a further unit, which may have migrated or restarted apart from the first one.
func noteClockSkew(d *kind.ProcessDump) (err error) {
	if model := CompanionModel(d.TreeDump, d.Proc.PID); model != 0 && companionsOf(d).models[model] == model {
		d.Process.ClockSkew, err = kind.ClockSkew(model, d.Namespace.Member)
	}
	return err
}
