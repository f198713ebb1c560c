package workload

import (
	"cmp"
	"context"
	"fmt"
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
	if !exists(systemdDir) {
		return nil
	}
	if f.Manager == Runc && self.PPID == 1 { // runc run --detach with PIDFile=
		units, err := mainPIDs(ctx, "*.service") // the container has left the service's cgroup
		for unit, main := range units {
			if main == f.PID {
				return refuseService(f, unit)
			}
		}
		return err
	}
	pids, err := procfs.All()
	if err != nil {
		return err
	}
	for _, pid := range pids {
		unit, err := f.serviceOf(ctx, pid, self.PPID, o)
		if unlessGone(err) != nil {
			return fmt.Errorf("checking whether a service runs container %s: %w", f.Name, err)
		}
		if unit != "" {
			return refuseService(f, unit)
		}
	}
	return nil
}

// serviceOf returns the service that supervises the container through a process, if any. parent is the container's.
func (f *Found) serviceOf(ctx context.Context, pid, parent int, o origin) (string, error) {
	proc := procfs.Process{PID: pid}
	args, err := argumentsOf(pid)
	if err != nil {
		return "", err
	}
	client := f.runBy(args, o) || o.composedBy(args, proc.Path("cwd")) || pid == parent && path.Base(args[0]) == Runc
	if !client && pid != f.supervisor {
		return "", nil
	}
	unit, err := UnitOf(pid)
	if unit == nil {
		return "", err
	}
	status, err := proc.Status()
	if err != nil {
		return "", err
	}
	main, err := mainPID(ctx, unit.Name)
	if main == pid || client && main != 0 && main == status.PPID {
		return unit.Name, nil
	}
	return "", err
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
