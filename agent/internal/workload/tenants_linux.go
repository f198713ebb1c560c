package workload

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// noteTenants tells the plan of a privileged unit, which reaches all data, where the other workloads keep theirs.
func (d *departure) noteTenants(ctx context.Context, r *storage.Request) error {
	if !slices.ContainsFunc(r.Units, func(u *storage.Unit) bool { return u.Privileged }) {
		return nil
	}
	r.Tenants = d.members[0].sandbox.Main().Tenants
	containers, err1 := d.managers.residents(ctx)
	host, err2 := procfs.Mounts()
	if err := errors.Join(err1, err2, noteRuntimeData(r.Units)); err != nil {
		return err
	}
	for _, c := range containers {
		for _, path := range storage.HostPaths(c.mounts, host) {
			r.Tenants[path] = c.String()
		}
		if c.found == nil || !strings.HasPrefix(c.found.Group, migrate.ProjectPrefix) {
			continue
		}
		if composer, ok := d.managers.byName[c.found.Manager].(sandbox.Composer); ok {
			if project, err := composer.DescribeProject(ctx, c.found, &sandbox.Member{Instance: new(sandbox.Instance)}); err != nil {
				return err
			} else if project != nil {
				r.Tenants[project.Dir] = c.String()
			}
		}
	}
	return nil
}

// runtimeDatabases are files that each daemon keeps open, relative to its data directory.
var runtimeDatabases = map[string]string{"dockerd": "/volumes/metadata.db", "containerd": "/io.containerd.metadata.v1.bolt/meta.db"}

// noteRuntimeData finds the data directories of container runtimes, which need not be in /var/lib.
func noteRuntimeData(units []*storage.Unit) error {
	for daemon, database := range runtimeDatabases {
		pids, err1 := command.Daemons(daemon)
		open, err2 := storage.OpenFiles(pids)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		for path := range open {
			for _, u := range units {
				if dir, ok := strings.CutSuffix(path, database); ok && dir != "" {
					u.OthersPaths[dir] = daemon
				}
			}
		}
	}
	return nil
}
