package workload

import (
	"context"
	"path"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// checkService refuses a container that a systemd service runs in the foreground. The service would take the
// migration for an exit, and could start a second copy. image identifies a container without --name; it may be empty.
func checkService(ctx context.Context, f *Found, image string) error {
	pids, err := procfs.All()
	for _, pid := range pids {
		client := f.runBy(argumentsOf(pid), image)
		if !client && pid != f.supervisor {
			continue
		}
		unit := UnitOf(pid)
		status, err := procfs.Process{PID: pid}.Status()
		if unit == nil || err != nil {
			continue
		}
		if main, _ := mainPID(ctx, unit.Name); main == pid || client && main != 0 && main == status.PPID {
			return refusef("run it detached (-d) with the runtime's restart policy instead", "container %s is run by %s, which could start a second copy on the source", f.Name, unit.Name)
		}
	}
	return err
}

// runBy reports whether a command line is that of a client that waits for the container to exit.
func (f *Found) runBy(args []string, image string) bool {
	verb := slices.IndexFunc(args, func(a string) bool { return slices.Contains([]string{"run", "start", "attach", "wait"}, a) })
	switch {
	case path.Base(args[0]) != f.Manager || verb < 0:
		return false
	case args[verb] != "run":
		return slices.Contains(args[verb+1:], f.Name) || slices.Contains(args[verb+1:], f.ID)
	case flagIn(args, "--name") != "":
		return flagIn(args, "--name") == f.Name
	}
	return image != "" && slices.Contains(args[verb+1:], image)
}
