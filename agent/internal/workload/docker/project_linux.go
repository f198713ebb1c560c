package docker

import (
	"cmp"
	"context"
	"encoding/json"
	"net/url"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/migrate"
)

// DescribeProject implements [sandbox.Composer].
func (Manager) DescribeProject(ctx context.Context, f *sandbox.Found, stopped *sandbox.Member) (project *storage.Project, err error) {
	name := strings.TrimPrefix(f.Group, migrate.ProjectPrefix)
	all, err := listLabelled(ctx, container.ProjectLabel, name)
	for _, c := range all {
		if c.ID == f.ID {
			project = container.ProjectIn(c.Labels)
		}
		if c.State == "running" || c.State == "paused" {
			continue
		}
		var details inspection
		if found, err := find(ctx, "/containers/"+c.ID+"/json", &details); err != nil {
			return nil, err
		} else if found {
			spec := containerSpec{HostConfig: details.HostConfig}
			if err := spec.noteMounts(ctx, &details, stopped, migrate.Options{AllowDegraded: true}); err != nil {
				return nil, err
			}
		}
	}
	return project, cmp.Or(err, noteProjectVolumes(ctx, name, stopped))
}

// noteProjectVolumes finds those of services that have no container on this host.
func noteProjectVolumes(ctx context.Context, project string, stopped *sandbox.Member) error {
	var list struct{ Volumes []container.ListedVolume }
	filter, _ := json.Marshal(map[string][]string{"label": {container.ProjectLabel + "=" + project}})
	if err := get(ctx, "/volumes?filters="+url.QueryEscape(string(filter)), &list); err != nil {
		return err
	}
	return container.DescribeUnmounted(stopped, list.Volumes)
}
