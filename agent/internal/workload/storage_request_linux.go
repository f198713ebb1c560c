package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/workload/command"
	"github.com/pagurus-project/pagurus/agent/internal/workload/container"
	"github.com/pagurus-project/pagurus/agent/internal/workload/kubernetes"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/agent/internal/workload/storage"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// QueryStorage answers a query of another host's storage plan.
func (m *Managers) QueryStorage(ctx context.Context, query []byte) ([]byte, error) {
	if m == nil || m.refuse(migrate.Options{}, m.Users) != nil {
		return nil, engine.ErrNoWorkloads
	}
	return storage.Server{Records: m.volumeRecords(), PodMount: kubernetes.MountSource}.Answer(ctx, query)
}

func (m *Managers) answersDir() string { return filepath.Join(m.host.Dir, "storage") }

// all returns the members of all sandboxes.
func (d *departure) all() (all []*sandbox.Member) {
	for _, o := range d.members {
		all = append(all, o.sandbox.Members...)
	}
	return all
}

// describeProject gives the first container the volumes of the stopped ones, if their Compose project leaves whole.
func (d *departure) describeProject(ctx context.Context) (err error) {
	first, main := d.members[0].found, d.members[0].sandbox.Main()
	composer, ok := d.managers.byName[first.Manager].(sandbox.Composer)
	if !ok || !strings.HasPrefix(first.Group, migrate.ProjectPrefix) || slices.ContainsFunc(d.staying, func(r *resident) bool { return r.found != nil && r.found.Group == first.Group }) {
		return nil
	}
	stopped := &sandbox.Member{Instance: new(sandbox.Instance)}
	if d.project, err = composer.DescribeProject(ctx, first, stopped); err != nil {
		return err
	}
	for _, b := range stopped.Mounted {
		d.idleBinds = append(d.idleBinds, storage.Bind{Source: b.Source, Writable: b.Writable})
	}
	for _, v := range stopped.Volumes {
		mounts := func(m *sandbox.Member) bool {
			return slices.ContainsFunc(m.Volumes, func(known sandbox.Volume) bool { return known.Name == v.Name })
		}
		if v.External || container.IsAnonymous(v.Name) || slices.ContainsFunc(d.all(), mounts) {
			continue
		}
		if err := checkUnused(v.Name, v.Dir, d.staying); err != nil {
			main.Warn(migrate.CodeLost, "copy it if the project needs it", "volume %s of a stopped service stays on the source, where another container may use it", v.Name)
			continue
		}
		if stale, err := storage.StaleIn(ctx, d.managers.volumeRecords(), storage.Tree{Path: v.Dir}); err != nil {
			return err
		} else if stale != "" {
			main.Warn(migrate.CodeLost, "copy it if it is the current one", "volume %s of a stopped service stays on the source, where it is a stale copy", v.Name)
			continue
		}
		v.Path, v.Subpath, v.ReadOnly, v.Temporary = "", "", false, false
		main.Volumes = append(main.Volumes, v)
	}
	return nil
}

// resolveInnerLinks gives each bind mount whose source is a link inside the project, or inside another
// mount, the path that the link leads to. It returns the paths as they were spelled.
func (d *departure) resolveInnerLinks() (spelled []string) {
	lists, outer := [][]storage.Bind{d.idleBinds}, []string(nil)
	for _, m := range d.all() {
		lists, outer = append(lists, m.Mounted), append(outer, convert.Each(m.Mounted, func(b storage.Bind) string { return b.Source })...)
	}
	if d.project != nil {
		outer = append(outer, d.project.Dir)
	}
	for _, binds := range lists {
		for i, b := range binds {
			resolved := storage.Resolve(b.Source)
			if slices.ContainsFunc(outer, func(dir string) bool {
				return sandbox.Below(dir, b.Source) && storage.Resolve(dir)+b.Source[len(dir):] != resolved
			}) {
				binds[i].Source, spelled = resolved, append(spelled, b.Source)
			}
		}
	}
	return spelled
}

// planStorage makes the storage plan, unless preflight has.
func (d *departure) planStorage(ctx context.Context) (err error) {
	spelled := d.resolveInnerLinks()
	if encoded := d.config.Storage.Plan; len(encoded) > 0 {
		d.storage.Plan, err = storage.Decode(encoded)
		return err
	}
	first := d.members[0].found
	r := &storage.Request{
		Name: strings.Replace(strings.TrimPrefix(first.Label(), migrate.UnitPrefix), "/", " ", 1), Group: first.Group, Options: d.config.Options, Command: d.command(nil),
		Link: d.config.Storage, Declarations: storage.DeclarationsDir, AnswersDir: d.managers.answersDir(), Records: d.managers.volumeRecords(), Spelled: spelled,
		Project: d.project, Neighbours: make(map[string]string), Open: d.openFiles,
	}
	if len(d.members) > 1 {
		r.Name = cmp.Or(strings.Replace(first.Group, "/", " ", 1), "the group")
	}
	for _, pid := range d.config.Options.With {
		r.Command += fmt.Sprint(" --with ", pid)
	}
	for _, m := range d.all() {
		r.Labels, r.Binds, r.Claims = append(r.Labels, first.Prefix+m.Name), append(r.Binds, m.Mounted...), append(r.Claims, m.Claims...)
		if r.Managed = appendNew(r.Managed, managedPlaces(m, len(d.all()) > 1)); m.Reach != nil {
			r.Units = append(r.Units, m.Reach)
		}
		maps.Copy(r.Neighbours, m.Neighbours)
	}
	r.Binds = append(r.Binds, d.idleBinds...)
	if err := errors.Join(d.noteContainers(r), d.noteTenants(ctx, r), d.noteAnswers(r)); err != nil {
		return err
	}
	d.storage, err = storage.Make(ctx, r)
	return err
}

// managedPlaces lists a member's layers and volumes.
func managedPlaces(m *sandbox.Member, several bool) (all []storage.Managed) {
	prefix := ""
	if several || m.Reach == nil {
		prefix = m.Name + ":"
	}
	for _, path := range slices.Concat(m.Layers, m.Carried) {
		switch {
		case path == "/":
			all = append(all, storage.Managed{Name: prefix + path, Class: migrate.DataCarried, Reason: "its writable layer", Dir: m.Upper})
		case !slices.ContainsFunc(m.Volumes, func(v sandbox.Volume) bool { return v.Path == path }):
			all = append(all, storage.Managed{Name: prefix + path, Class: migrate.DataCarried, Reason: "private to it"})
		}
	}
	for _, v := range m.Volumes {
		place := storage.Managed{Name: "volume " + v.Name, Class: migrate.DataCarried, Reason: "a local volume", Dir: v.Dir}
		switch {
		case slices.ContainsFunc(m.Mounted, func(b storage.Bind) bool { return b.Path == v.Path }):
			continue
		case v.External:
			place = storage.Managed{Name: place.Name, Class: migrate.DataStays, Reason: "not local, or read-only and large"}
		case v.Path == "" && m.Replacement == nil:
			place.Reason = "a volume of a stopped service"
		}
		all = append(all, place)
	}
	return append(all, m.Generated...)
}

// noteContainers adds what the containers that stay have mounted.
func (d *departure) noteContainers(r *storage.Request) error {
	host, err := procfs.Mounts()
	for _, other := range d.staying {
		for _, path := range storage.HostPaths(other.mounts, host) {
			r.Neighbours[path] = fmt.Sprintf("%v uses it too", other)
		}
	}
	return err
}

// noteAnswers adds the paths of the options, and those that the engine has remembered for an earlier release.
func (d *departure) noteAnswers(r *storage.Request) error {
	o := &d.config.Options
	for _, path := range o.LeaveDirectories {
		r.Given.Leave = appendNew(r.Given.Leave, d.hostPaths(path, true))
	}
	for _, path := range o.CarryDirectories {
		r.Given.Carry = appendNew(r.Given.Carry, d.hostPaths(path, false))
	}
	for _, member := range d.members {
		remembered, err := source.WorkloadDirectories(d.managers.records(member.found.Manager, member.found.Name))
		if err != nil {
			return err
		}
		for _, path := range remembered {
			if onHost := member.sandbox.Main().HostPath(path); onHost != "" && !slices.Contains(r.Given.Leave, onHost) {
				r.Given.Carry = appendNew(r.Given.Carry, []string{onHost})
			}
		}
	}
	return nil
}

// hostPaths returns what the path of a flag means. For containers it is a path in a bind mount, on either side.
// Any other is the host's if orAny is set or it follows a project, and otherwise left to the engine.
func (d *departure) hostPaths(path string, orAny bool) (paths []string) {
	binds := slices.Clone(d.idleBinds)
	if d.project != nil {
		binds = append(binds, storage.Bind{Source: d.project.Dir})
	}
	for _, m := range d.all() {
		if binds = append(binds, m.Mounted...); m.HostPath(path) != "" {
			paths = appendNew(paths, []string{m.HostPath(path)})
		}
	}
	has := func(match func(storage.Bind) bool) bool { return slices.ContainsFunc(binds, match) }
	switch {
	case has(func(b storage.Bind) bool { return b.Source == path }):
		if !has(func(b storage.Bind) bool { return b.Path == path }) {
			return []string{path}
		}
		return appendNew(paths, []string{path})
	case paths == nil && (orAny || d.project != nil && command.Exists(path) || has(func(b storage.Bind) bool { return sandbox.Below(b.Source, path) })):
		return []string{path}
	}
	return paths
}

// openFiles is storage.Request.Open.
func (d *departure) openFiles() (map[string]bool, error) {
	all := make(map[string]bool)
	for _, m := range d.all() {
		pids, err := sandbox.ProcessesIn(m.Cgroup)
		if err != nil {
			return nil, err
		}
		open, err := storage.OpenFiles(pids)
		if err != nil {
			return nil, err
		}
		for path, written := range open {
			if path = m.HostPath(path); path != "" {
				all[path] = all[path] || written
			}
		}
	}
	return all, nil
}

// noteCgroups must be called before the engine moves the processes into a cgroup of its own.
func (d *departure) noteCgroups() error {
	root, err := freezer.Mount()
	for _, m := range d.all() {
		if err == nil {
			var group freezer.Group
			group, err = freezer.Of(root, m.PID)
			m.Cgroup = group.Dir()
		}
	}
	return err
}
