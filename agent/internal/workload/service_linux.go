package workload

import (
	"cmp"
	"context"
	"path"
	"path/filepath"
	"slices"

	"github.com/pagurus-project/pagurus/internal/procfs"
)

// An origin identifies the client of a container whose command line has no --name. Any field may be empty.
type origin struct {
	image   string
	command []string // that created the container
	labels  map[string]string
}

// checkService refuses a container that a systemd service supervises. The service would take the
// migration for an exit, and could start a second copy.
func checkService(ctx context.Context, f *Found, o origin) error {
	self, err := procfs.Process{PID: f.PID}.Status()
	if err != nil {
		return err
	}
	if f.Manager == Runc && self.PPID == 1 && exists("/run/systemd/system") { // runc run --detach with PIDFile=
		units, err := allMainPIDs(ctx) // the container has left the service's cgroup
		for unit, main := range units {
			if main == f.PID {
				return refuseService(f, unit)
			}
		}
		return err
	}
	pids, err := procfs.All()
	for _, pid := range pids {
		proc, args := procfs.Process{PID: pid}, argumentsOf(pid)
		client := f.runBy(args, o) || o.composedBy(args, proc.Path("cwd")) || pid == self.PPID && path.Base(args[0]) == Runc
		if !client && pid != f.supervisor {
			continue
		}
		unit := UnitOf(pid)
		status, err := proc.Status()
		if unit == nil || err != nil {
			continue
		}
		if main, _ := mainPID(ctx, unit.Name); main == pid || client && main != 0 && main == status.PPID {
			return refuseService(f, unit.Name)
		}
	}
	return err
}

func refuseService(f *Found, unit string) error {
	hint := "run it detached (-d) with the runtime's restart policy instead"
	if f.Manager == Runc || f.Manager == Containerd {
		hint = "run it detached (-d) outside the service instead"
	}
	return refusef(hint, "container %s is run by %s, which could start a second copy on the source", f.Name, unit)
}

// runBy reports whether a command line is that of a client that waits for the container to exit.
func (f *Found) runBy(args []string, o origin) bool {
	program := f.Manager
	if program == Containerd {
		program = "ctr"
	}
	verb := slices.IndexFunc(args, func(a string) bool { return slices.Contains([]string{"run", "start", "attach", "wait"}, a) })
	switch image := slices.Index(args, o.image); {
	case path.Base(args[0]) != program || verb < 0:
		return false
	case args[verb] != "run":
		return slices.Contains(args[verb+1:], f.Name) || slices.Contains(args[verb+1:], f.ID)
	case f.Manager == Containerd: // ctr run [flags] IMAGE ID
		return image > verb && image+1 < len(args) && args[image+1] == f.ID
	case slices.Equal(args, o.command):
		return true
	case flagIn(args, "--name") != "":
		return flagIn(args, "--name") == f.Name
	}
	return o.image != "" && slices.Contains(args[verb+1:], o.image)
}

// composedBy reports whether a command line, run in the directory cwd, is compose up for the container's project.
func (o origin) composedBy(args []string, cwd string) bool {
	project, verb := o.labels["com.docker.compose.project"], slices.Index(args, "up")
	if project == "" || verb < 0 {
		return false
	}
	args = args[:verb]
	if !slices.ContainsFunc(args, func(a string) bool {
		return a == "compose" || path.Base(a) == "docker-compose" || path.Base(a) == "podman-compose"
	}) {
		return false
	}
	if name := flagIn(args, "-p", "--project-name"); name != "" {
		return name == project
	}
	dir := cmp.Or(flagIn(args, "--project-directory"), path.Dir(flagIn(args, "-f", "--file")))
	if !path.IsAbs(dir) {
		dir = cwd + "/" + dir // Join would resolve .. before the symbolic links
	}
	dir, err1 := filepath.EvalSymlinks(dir)
	root, err2 := filepath.EvalSymlinks(o.labels["com.docker.compose.project.working_dir"])
	return err1 == nil && err2 == nil && below(root, dir) // Compose also searches parent directories
}
