// Package container has what the container managers share: finding containers, describing their mounts, and
// refusing set-ups that a migration would break. Any goroutine may call it.
package container

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A Manager is a [sandbox.Manager] of containers.
type Manager interface {
	sandbox.Manager
	// Claim calls [Take] for the candidates that are its containers. Each is the init of a PID namespace, and has its parent as Supervisor.
	Claim(ctx context.Context, candidates []*sandbox.Found) error
}

// Take marks a candidate as the container of a manager.
func Take(f *sandbox.Found, m Manager, name, id, bundle string) {
	f.Manager, f.Name, f.ID, f.Bundle = m.Name(), name, id, bundle
}

// TakeFromShim claims a container of containerd's shim, unless that has exited.
func TakeFromShim(f *sandbox.Found, m Manager, name func(id string) string) error {
	id := command.Flag(f.Arguments, "-id")
	bundle, err := procfs.Process{PID: f.Supervisor}.Link("cwd")
	if err == nil {
		Take(f, m, name(id), id, bundle)
	}
	return procfs.UnlessGone(err)
}

// ShimNamespace returns the containerd namespace of a candidate whose parent is containerd's shim.
func ShimNamespace(f *sandbox.Found) (namespace string, ok bool) {
	return command.Flag(f.Arguments, "-namespace"), strings.HasPrefix(path.Base(f.Arguments[0]), "containerd-shim")
}

// A Finder is the [sandbox.Finder] for containers. It offers each to its managers in turn.
type Finder []Manager

// Mains implements [sandbox.Finder].
func (managers Finder) Mains(ctx context.Context, list []migrate.Process) (claimed []*sandbox.Found, err error) {
	var candidates []*sandbox.Found
	for _, p := range list {
		if f, err := candidate(p.PID); procfs.UnlessGone(err) != nil {
			return nil, err
		} else if f != nil && err == nil {
			candidates = append(candidates, f)
		}
	}
	claimed = slices.Clone(candidates)
	for i := 0; i < len(managers) && len(candidates) > 0; i++ {
		if err := managers[i].Claim(ctx, candidates); err != nil {
			return nil, err
		}
		candidates = slices.DeleteFunc(candidates, func(f *sandbox.Found) bool { return f.Manager != "" })
	}
	return slices.DeleteFunc(claimed, func(f *sandbox.Found) bool { return f.Manager == "" }), nil
}

// candidate returns nil unless a process is the init of a PID namespace, with a parent that belongs to root.
func candidate(pid int) (*sandbox.Found, error) {
	status, err := procfs.Process{PID: pid}.Status()
	if err != nil || len(status.NSPIDs) != 2 || status.NSPIDs[1] != 1 {
		return nil, err
	}
	parent, err := procfs.Process{PID: status.PPID}.Status()
	if err != nil || parent.UIDs[0] != 0 { // rootless, or an impostor whose arguments would choose what root runs
		return nil, err
	}
	arguments, err := command.Arguments(status.PPID)
	return &sandbox.Found{PID: pid, Prefix: migrate.ContainerPrefix, Supervisor: status.PPID, Arguments: arguments}, err
}

// Select implements [sandbox.Finder]. The init of a container always migrates as that container.
func (managers Finder) Select(ctx context.Context, pid int, _ []string) (*sandbox.Found, error) {
	found, err := managers.Mains(ctx, []migrate.Process{{PID: pid}})
	if len(found) == 0 {
		return nil, err
	}
	return found[0], nil
}

// Owner compares the PID namespace, because an exec session does not descend from the container's init.
func (managers Finder) Owner(ctx context.Context, pid int) (*sandbox.Found, error) {
	status, err1 := procfs.Process{PID: pid}.Status()
	ours, err2 := procfs.Process{PID: pid}.Link("ns/pid")
	if err := cmp.Or(err1, err2); err != nil || len(status.NSPIDs) < 2 {
		return nil, procfs.UnlessGone(err)
	}
	pids, err := procfs.All()
	for _, other := range pids {
		if theirs, err := (procfs.Process{PID: other}).Link("ns/pid"); procfs.UnlessGone(err) != nil {
			return nil, err
		} else if theirs != ours {
			continue
		}
		if found, err := managers.Select(ctx, other, nil); found != nil || err != nil {
			return found, err
		}
	}
	return nil, err
}

// Groups has each manager say which groups its containers belong to.
func (managers Finder) Groups(ctx context.Context, all []*sandbox.Found) error {
	for _, m := range managers {
		own := slices.DeleteFunc(slices.Clone(all), func(f *sandbox.Found) bool { return f.Manager != m.Name() })
		if grouper, ok := m.(sandbox.Grouper); ok && len(own) > 0 {
			if err := grouper.Groups(ctx, own); err != nil {
				return fmt.Errorf("asking %s for the groups of its containers: %w", m.Name(), err)
			}
		}
	}
	return nil
}

// ProjectOf returns the Compose project that a container's labels name, as a group, or "".
func ProjectOf(labels map[string]string) string {
	if project := labels[ProjectLabel]; project != "" && labels["com.docker.compose.oneoff"] != "True" {
		return migrate.ProjectPrefix + project
	}
	return ""
}

// ProjectLabel is the label in which Compose names a container's project.
const ProjectLabel = "com.docker.compose.project"

// WarnStopped warns of the containers of a group that do not run, and therefore stay on the source.
func WarnStopped(m *sandbox.Member, group string, names []string) {
	if len(names) > 0 {
		m.Warn(migrate.CodeLost, "create them again on the destination if they are needed", "the stopped containers of %s stay on the source: %s",
			strings.Replace(group, "/", " ", 1), migrate.Clip(strings.Join(slices.Sorted(slices.Values(names)), ", "), 200))
	}
}
