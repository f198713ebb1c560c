package workload

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/freezer"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// groupOf returns a container and those that --with adds to it.
func (m *Managers) groupOf(ctx context.Context, main *sandbox.Found, with []int) ([]*sandbox.Found, error) {
	all := []*sandbox.Found{main}
	for _, pid := range with {
		switch f, err := m.containers.Owner(ctx, pid); {
		case err != nil:
			return nil, err
		case f == nil:
			return nil, sandbox.Refusef("migrate them separately", "process %d is not part of a container, and cannot migrate together with container %s", pid, main.Name)
		case f.Manager != main.Manager:
			return nil, sandbox.Refusef("migrate them separately", "container %s belongs to %s, and container %s to %s", main.Name, main.Manager, f.Name, f.Manager)
		case !slices.ContainsFunc(all, func(known *sandbox.Found) bool { return known.PID == f.PID }):
			all = append(all, f)
		}
	}
	return all, m.containers.Groups(ctx, all)
}

// relate finds out what the described containers share with each other, and with those that stay.
// It returns what each worker must know of the others, which is nil for a lone container.
func (d *departure) relate(ctx context.Context) ([]*source.Group, error) {
	all, err := d.managers.residents(ctx)
	if err != nil {
		return nil, err
	}
	var leaving []*resident
	for _, o := range d.members {
		at := slices.IndexFunc(all, func(r *resident) bool { return r.pid == o.found.PID })
		if at < 0 {
			return nil, fmt.Errorf("container %s has exited", o.found.Name)
		}
		leaving = append(leaving, all[at])
	}
	d.staying = slices.DeleteFunc(all, func(r *resident) bool { return slices.Contains(leaving, r) || r.found != nil && r.found.Infra })
	members := convert.Each(d.members, func(o *outgoing) *sandbox.Member { return o.sandbox.Main() })
	if err := cmp.Or(d.describeProject(ctx), planVolumes(members)); err != nil {
		return nil, err
	}
	if err := d.settleStorage(ctx); err != nil {
		return nil, err
	}
	copies := shareMemory(members, leaving)
	if err := d.checkSharing(members, leaving); err != nil {
		return nil, err
	}
	d.warnNeighbours()
	return d.groupsOf(leaving, copies)
}

// checkSharing refuses a container that shares a namespace or a local volume with one that stays.
func (d *departure) checkSharing(members []*sandbox.Member, leaving []*resident) error {
	var tied []*resident
	var first string
	tie := func(other *resident, format string, args ...any) {
		first, tied = cmp.Or(first, fmt.Sprintf(format, args...)), appendNew(tied, []*resident{other})
	}
	for i, m := range members {
		for _, other := range d.staying {
			if namespace := leaving[i].shares(other); namespace != "" {
				tie(other, "container %s shares its %s namespace with %v", m.Name, namespace, other)
			}
		}
		if m.Replacement != nil { // an emptyDir belongs to its pod, although monitoring and storage pods see all mounts of the node
			continue
		}
		for _, v := range slices.DeleteFunc(slices.Clone(m.Volumes), func(v sandbox.Volume) bool { return v.External }) {
			l, err := sandbox.Locate(v.Dir)
			if err != nil {
				return err
			}
			for _, other := range d.staying {
				if reads, writes := other.uses(l); writes || reads && !v.ReadOnly {
					tie(other, "the volume at %s of container %s is also in use by %v", v.Path, m.Name, other)
				}
			}
		}
	}
	if len(tied) == 0 {
		return nil
	}
	return sandbox.Refusef(d.together(tied, "stop the other container"), "%s", first)
}

// warnNeighbours names the containers that stay on a network with a name service.
func (d *departure) warnNeighbours() {
	for _, o := range d.members {
		m := o.sandbox.Main()
		for _, e := range m.Networks {
			left := slices.DeleteFunc(slices.Clone(d.staying), func(r *resident) bool { return !slices.ContainsFunc(r.addresses, e.Network.Contains) })
			if len(left) > 0 && !e.Network.Predefined {
				m.Warn(migrate.CodeLost, d.together(left, "make sure that they do not need each other"), "container %s leaves the network %s, where these stay and can no longer reach it by %s: %s",
					m.Name, e.Network.Name, map[bool]string{true: "name", false: "name or address"}[e.Direct], migrate.Clip(strings.Join(convert.Each(left, (*resident).String), ", "), 300))
			}
		}
	}
}

// nameNeighbours rewrites the engine's findings about connections to containers that stay.
func (d *departure) nameNeighbours(findings []migrate.Finding, o *outgoing) {
	connected := slices.DeleteFunc(slices.Clone(d.staying), func(r *resident) bool {
		return !slices.ContainsFunc(r.addresses, func(a netip.Addr) bool { return o.peers[a] })
	})
	for i := range findings {
		f := &findings[i]
		at := slices.IndexFunc(connected, func(r *resident) bool {
			return slices.ContainsFunc(r.addresses, func(a netip.Addr) bool {
				return strings.Contains(f.Detail, " "+strings.TrimSuffix(netip.AddrPortFrom(a, 0).String(), "0"))
			})
		})
		if f.Code == migrate.CodeOutsideEnd && at >= 0 {
			f.Detail += fmt.Sprintf(": its peer is %v", connected[at])
			f.Hint = d.together(connected, f.Hint)
		}
	}
}

// together returns the hint to add some containers to the group, followed by an alternative.
func (d *departure) together(others []*resident, otherwise string) string {
	var more []*sandbox.Found
	for _, r := range others {
		if r.found == nil || r.found.Manager != d.members[0].found.Manager {
			return otherwise
		}
		more = append(more, r.found)
	}
	return fmt.Sprintf("migrate them together with `%s %s`, or %s", d.command(more), migrate.HintRoute, otherwise)
}

// command returns the command that migrates the members and some more containers, without its route.
func (d *departure) command(more []*sandbox.Found) string {
	all := append(convert.Each(d.members, func(o *outgoing) *sandbox.Found { return o.found }), more...)
	selected := convert.Each(all, (*sandbox.Found).Label)
	name := all[0].Group
	whole := !slices.ContainsFunc(d.staying, func(r *resident) bool {
		return r.found != nil && r.found.Group == name && !slices.Contains(all, r.found)
	})
	if name != "" && (whole || len(more) > 0) && (len(all) > 1 || slices.Contains(d.config.Options.Workloads, name)) && !slices.ContainsFunc(all, func(f *sandbox.Found) bool { return f.Group != name }) {
		selected = []string{name}
	}
	o := d.config.Options
	o.With = nil // the engine lists a unit's companions
	return "migratectl move " + strings.Join(convert.Each(selected, migrate.WorkloadFlag), " ") + workloadFlags(o)
}

// shareDirectories gives each container of a group the carried directories that lie in its bind mounts. The storage plan has
// taken those already, unless the destination is of an earlier release.
func (d *departure) shareDirectories() error {
	if len(d.members) == 1 {
		return nil
	}
	unplanned := d.members[0].config.Options.CarryDirectories
	for _, o := range d.members {
		o.config.Options.CarryDirectories = nil
	}
	carriers := make(map[string]*outgoing) // by the host's path
	for _, dir := range unplanned {
		taken := false
		for _, o := range d.members {
			if onHost := o.sandbox.Main().HostPath(dir); onHost != "" {
				if other := carriers[onHost]; other != nil {
					return sandbox.Refusef("upgrade the destination and the coordinators", "containers %s and %s both mount %s, which only one container can carry", other.found.Name, o.found.Name, onHost)
				}
				carriers[onHost], taken, o.config.Options.CarryDirectories = o, true, append(o.config.Options.CarryDirectories, dir)
			}
		}
		if !taken {
			return sandbox.Refusef("give the path inside the container", "%s is not in a bind mount of any container of the group", dir)
		}
	}
	return nil
}

const shm = "/dev/shm"

// shareMemory leaves a /dev/shm that containers have in common to the first of them. It reports the members that copy files for others.
func shareMemory(members []*sandbox.Member, leaving []*resident) (copies []bool) {
	without := func(list []string) []string {
		return slices.DeleteFunc(list, func(path string) bool { return path == shm })
	}
	copies = make([]bool, len(members))
	copies[0] = len(members[0].InPlace) > 0
	for i, owner := range members {
		ours := sandbox.Mounts{Own: leaving[i].mounts}.At(shm)
		if !slices.Contains(owner.Layers, shm) && !slices.Contains(owner.Carried, shm) {
			continue
		}
		for j, m := range members {
			if theirs := (sandbox.Mounts{Own: leaving[j].mounts}).At(shm); j != i && theirs != nil && theirs.Major == ours.Major && theirs.Minor == ours.Minor {
				m.Layers, m.Carried, m.Borrowed = without(m.Layers), without(m.Carried), append(m.Borrowed, shm)
				owner.Layers, owner.Carried, copies[i] = append(without(owner.Layers), shm), without(owner.Carried), true
			}
		}
	}
	return copies
}

// groupsOf describes the other containers to each worker.
func (d *departure) groupsOf(leaving []*resident, copies []bool) ([]*source.Group, error) {
	var addresses []netip.Addr
	for _, r := range leaving {
		addresses = appendNew(addresses, r.addresses)
	}
	root, err := freezer.Mount()
	groups := make([]*source.Group, len(leaving))
	for i, o := range d.members {
		if o.group = addresses; len(leaving) == 1 || err != nil {
			break
		}
		g := &source.Group{Addresses: addresses, Copies: copies[i], Borrows: slices.Contains(copies, true)}
		if borrowed := o.sandbox.Main().Borrowed; copies[i] { // the first container copies the volumes that it borrows
			g.Borrows = slices.Contains(borrowed, shm) || i > 0 && len(borrowed) > 0
		}
		for j, other := range leaving {
			if j == i {
				continue
			}
			cgroup, err := freezer.Of(root, other.pid)
			if err != nil {
				return nil, err
			}
			same := other.namespaces["net"] == leaving[i].namespaces["net"]
			g.Inits, g.Cgroups = append(g.Inits, other.pid), append(g.Cgroups, cgroup.Dir())
			g.SharesNetwork, g.Follows = g.SharesNetwork || same, g.Follows || same && j < i
		}
		groups[i] = g
	}
	return groups, err
}
