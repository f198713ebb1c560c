package ns

import (
	"cmp"
	"errors"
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
		if stat.PPID == 1 {
			return unitBeside(d, pid)
		}
		pid = stat.PPID
	}
	return 0
}

// unitBeside returns the root of the further unit whose cgroup has a process, or 0.
func unitBeside(d *kind.TreeDump, pid int) int {
	for root, model := range companionsOf(d).models {
		if same, _ := sameCgroup(pid, root); same && root == model { // checkOrphan reports the error
			return root
		}
	}
	return 0
}

func sameCgroup(pid, other int) (bool, error) {
	own, err1 := procfs.Process{PID: pid}.Read("cgroup")
	theirs, err2 := procfs.Process{PID: other}.Read("cgroup")
	return err1 == nil && err2 == nil && samePath(systemd.Cgroup(own), systemd.Cgroup(theirs)), cmp.Or(err1, err2)
}

// checkBeside fails for an orphan that has appeared since the inventory, and was therefore created in the first unit.
func checkBeside(r *kind.ProcessRestore) error {
	if r.Process.Beside == 0 {
		return nil
	}
	same, err := sameCgroup(r.Shell.PID(), r.Process.Beside)
	if err == nil && !same {
		return errors.New("it has lost its parent during the migration; try again")
	}
	return err
}

// modelOf returns the process whose namespaces a process of a workload must have.
func modelOf(d *kind.ProcessDump) int {
	return cmp.Or(CompanionModel(d.TreeDump, d.Proc.PID), d.Namespace.Member)
}

// checkOrphan reports an orphan of a plain companion. The destination would create it in the unit.
func checkOrphan(d *kind.ProcessDump) error {
	if !d.Namespace.Several || CompanionModel(d.TreeDump, d.Proc.PID) != 0 {
		return nil
	}
	same, err := sameCgroup(d.Proc.PID, d.Namespace.Member)
	if err == nil && !same {
		d.Block(migrate.CodeProcessState, "try again after it has exited", "process %d has lost its parent, which --with has added to the migration", d.Proc.PID)
	}
	return err
}

// noteUnit is for the processes of a further unit. Its clocks differ if it has migrated or restarted apart from the first one.
func noteUnit(d *kind.ProcessDump) error {
	model := CompanionModel(d.TreeDump, d.Proc.PID)
	if model == 0 || companionsOf(d).models[model] != model {
		return nil
	}
	stat, err := d.Proc.Stat()
	if err != nil {
		return err
	}
	if stat.PPID == 1 && model != d.Proc.PID {
		d.Process.Beside = model
	}
	d.Process.ClockSkew, err = kind.ClockSkew(model, d.Namespace.Member)
	return err
}
