package container

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"path/filepath"
	"slices"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/oci"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/systemd"
	"github.com/pagurus-project/pagurus/internal/procfs"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
)

// An Origin identifies the client of a container whose command line has no --name. Any field may be empty.
type Origin struct {
	Image   string
	Command []string // that created the container
	Labels  map[string]string
}

// CheckService refuses a container that a systemd service supervises. The service would take the
// migration for an exit, and could start a second copy.
func (t Traits) CheckService(ctx context.Context, f *sandbox.Found, o Origin) error {
	self, err := procfs.Process{PID: f.PID}.Status()
	if err != nil {
		return err
	}
	if !sd.Booted() {
		return nil
	}
	if t.Daemonless && self.PPID == 1 { // runc run --detach with PIDFile=
		units, err := systemd.MainPIDs(ctx, "*.service") // the container has left the service's cgroup
		for unit, main := range units {
			if main == f.PID {
				return t.refuseService(f, unit)
			}
		}
		return err
	}
	pids, err := procfs.All()
	if err != nil {
		return err
	}
	for _, pid := range pids {
		unit, err := t.serviceOf(ctx, f, pid, self.PPID, o)
		if procfs.UnlessGone(err) != nil {
			return fmt.Errorf("checking whether a service runs container %s: %w", f.Name, err)
		}
		if unit != "" {
			return t.refuseService(f, unit)
		}
	}
	return nil
}

// serviceOf returns the service that supervises the container through a process, if any. parent is the container's.
func (t Traits) serviceOf(ctx context.Context, f *sandbox.Found, pid, parent int, o Origin) (string, error) {
	proc := procfs.Process{PID: pid}
	args, err := command.Arguments(pid)
	if err != nil {
		return "", err
	}
	client := t.runBy(f, args, o) || o.composedBy(args, proc.Path("cwd")) || pid == parent && path.Base(args[0]) == oci.Default.Program()
	if !client && pid != f.Supervisor {
		return "", nil
	}
	unit, err := systemd.UnitOf(pid)
	if unit == nil {
		return "", err
	}
	status, err := proc.Status()
	if err != nil {
		return "", err
	}
	main, err := systemd.MainPID(ctx, unit.Name)
	if main == pid || client && main != 0 && main == status.PPID {
		return unit.Name, nil
	}
	return "", err
}

func (t Traits) refuseService(f *sandbox.Found, unit string) error {
	hint := "run it detached (-d) with the runtime's restart policy instead"
	if !t.HighLevel {
		hint = "run it detached (-d) outside the service instead"
	}
	return sandbox.Refusef(hint, "container %s is run by %s, which could start a second copy on the source", f.Name, unit)
}

// runBy reports whether a command line is that of a client that waits for the container to exit.
func (t Traits) runBy(f *sandbox.Found, args []string, o Origin) bool {
	verb := slices.IndexFunc(args, func(a string) bool { return slices.Contains([]string{"run", "start", "attach", "wait"}, a) })
	switch image := slices.Index(args, o.Image); {
	case path.Base(args[0]) != t.Client || verb < 0:
		return false
	case args[verb] != "run":
		return slices.Contains(args[verb+1:], f.Name) || slices.Contains(args[verb+1:], f.ID)
	case t.NamedByID: // ctr run [flags] IMAGE ID
		return image > verb && image+1 < len(args) && args[image+1] == f.ID
	case slices.Equal(args, o.Command):
		return true
	case command.Flag(args, "--name") != "":
		return command.Flag(args, "--name") == f.Name
	}
	return o.Image != "" && slices.Contains(args[verb+1:], o.Image)
}

// composedBy reports whether a command line, run in the directory cwd, is compose up for the container's project.
func (o Origin) composedBy(args []string, cwd string) bool {
	project, verb := o.Labels[ProjectLabel], slices.Index(args, "up")
	if project == "" || verb < 0 {
		return false
	}
	args = args[:verb]
	if !slices.ContainsFunc(args, func(a string) bool {
		return a == "compose" || path.Base(a) == "docker-compose" || path.Base(a) == "podman-compose"
	}) {
		return false
	}
	if name := command.Flag(args, "-p", "--project-name"); name != "" {
		return name == project
	}
	dir := cmp.Or(command.Flag(args, "--project-directory"), path.Dir(command.Flag(args, "-f", "--file")))
	if !path.IsAbs(dir) {
		dir = cwd + "/" + dir // Join would resolve .. before the symbolic links
	}
	dir, err1 := filepath.EvalSymlinks(dir)
	root, err2 := filepath.EvalSymlinks(o.Labels["com.docker.compose.project.working_dir"])
	return err1 == nil && err2 == nil && sandbox.Below(root, dir) // Compose also searches parent directories
}
