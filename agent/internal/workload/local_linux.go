package workload

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/inventory/survey"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/diag"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/tcprepair"
)

// A migration separates a workload from the programs that reach it on a loopback address or a Unix socket, and from
// those that it reaches so. Neither need be connected at the moment.

// reviewPlain warns of both for a plain tree. The servers may be those of other users.
func reviewPlain(in *engine.Inspection, c engine.SourceConfig) {
	if in.Inventory == nil || c.Checkpoint {
		return
	}
	if warnOfListeners(in, localListeners(in.Inventory, true, filepath.Clean)); len(c.Options.Users) == 0 {
		warnOfServers(in)
	}
}

// reviewLocal does so for containers and units.
func (d *departure) reviewLocal(ctx context.Context, in *engine.Inspection, inventories []*image.Image) error {
	var all []string
	for i, o := range d.members {
		own, err := o.localListeners(ctx, inventories[i])
		if all = append(all, own...); err != nil {
			return err
		}
	}
	if warnOfListeners(in, all); slices.ContainsFunc(d.members, func(o *outgoing) bool { return !o.sandbox.Has("net") }) {
		warnOfServers(in)
	}
	return nil
}

// localListeners returns the listeners of an inventory that only programs of its host can reach. hostPath
// returns "" for a socket that the host does not see.
func localListeners(inventory *image.Image, hostNetwork bool, hostPath func(string) string) (all []string) {
	for i := range inventory.Files {
		var at netip.AddrPort
		if f := &inventory.Files[i]; f.TCP != nil && f.TCP.State == tcprepair.Listen {
			at = f.TCP.Local
		} else if f.UDP != nil && !f.UDP.Remote.IsValid() && f.UDP.Local.Port() < diag.FirstEphemeralPort {
			at = f.UDP.Local
		}
		if a := at.Addr().Unmap(); hostNetwork && a.IsLoopback() {
			all = append(all, netip.AddrPortFrom(a, at.Port()).String())
		}
	}
	for i := range inventory.Sockets {
		switch s := &inventory.Sockets[i]; {
		case s.File != nil && (s.Listens || s.Type == unix.SOCK_DGRAM) && hostPath(s.File.Path) != "":
			all = append(all, hostPath(s.File.Path))
		case s.Listens && hostNetwork && len(s.Name) > 0 && s.Name[0] == 0:
			all = append(all, convert.Text("@"+strings.ReplaceAll(string(s.Name[1:]), "\x00", "")))
		}
	}
	return all
}

// localListeners adds the published ports and the sockets of socket units.
func (o *outgoing) localListeners(ctx context.Context, inventory *image.Image) ([]string, error) {
	if o.sandbox.IsPod() {
		return nil, nil
	}
	all := localListeners(inventory, !o.sandbox.Has("net"), o.sandbox.Main().HostPath)
	for _, m := range o.sandbox.Members {
		for _, name := range m.Provided {
			all = append(all, strings.SplitN(name, ":", 3)[2])
		}
	}
	ports, err := o.managers.publishedPorts(ctx, o.found)
	for _, p := range ports {
		if p.At.Addr().IsLoopback() {
			all = append(all, p.At.String())
		}
	}
	return all, err
}

// publishedPorts asks the manager, or else lists the ports that the container's supervisor keeps reserved.
func (m *Managers) publishedPorts(ctx context.Context, f *sandbox.Found) ([]survey.Port, error) {
	if publisher, ok := m.byName[f.Manager].(sandbox.Publisher); ok {
		return publisher.PublishedPorts(ctx, f)
	} else if f.Supervisor == 0 {
		return nil, nil
	}
	return survey.Listeners(f.Supervisor)
}

// warnOfListeners names each listener, and a directory in place of its many sockets.
func warnOfListeners(in *engine.Inspection, listeners []string) {
	const mostInDirectory = 3
	listeners = slices.Compact(slices.Sorted(slices.Values(listeners)))
	count := make(map[string]int)
	for _, name := range listeners {
		count[filepath.Dir(name)]++
	}
	var names []string
	for _, name := range listeners {
		if dir := filepath.Dir(name); filepath.IsAbs(name) && count[dir] > mostInDirectory {
			name = fmt.Sprintf("%d sockets in %s", count[dir], dir)
		}
		names = appendNew(names, []string{name})
	}
	for some := range slices.Chunk(names, 10) {
		in.Warnings = append(in.Warnings, migrate.Findingf(migrate.CodeLocalListener,
			"if a program such as a reverse proxy uses one, migrate it to the same host, as a drain does, or have both use a service address",
			"programs that stay on the source can no longer reach these local listeners: %s", strings.Join(some, ", ")))
	}
}

// warnOfServers names the local servers that the inspected processes are known to use, and that stay.
func warnOfServers(in *engine.Inspection) {
	const hint = "unless the destination has its own, migrate such a server there too, as a drain does"
	leaving := convert.Each(in.Tree, func(p migrate.Process) int { return p.PID })
	servers, err := serversOf(leaving)
	if err != nil {
		in.Warnings = append(in.Warnings, migrate.Findingf(migrate.CodeLocalListener, hint, "cannot tell which local servers it uses: %v", err))
	}
	for _, at := range slices.Sorted(maps.Keys(servers)) {
		if stat, err := (procfs.Process{PID: servers[at]}).Stat(); err == nil && !slices.Contains(leaving, stat.PPID) { // it may have exited, or be a new worker
			in.Warnings = append(in.Warnings, migrate.Findingf(migrate.CodeLocalListener, hint,
				"the local server at %s, which it uses, stays on the source: process %d (%s)", convert.Text(at), servers[at], stat.Command))
		}
	}
}

// serversOf returns the other processes that some are clients of, by endpoint.
func serversOf(clients []int) (map[string]int, error) {
	all, err := procfs.All()
	if err != nil {
		return nil, err
	}
	local, err := survey.ReadLocal(appendNew(slices.Clone(clients), all), nil) // the first holder of a socket counts
	if err != nil {
		return nil, err
	}
	ties, err := local.Ties(clients)
	servers, own := make(map[string]int), make(map[string]bool)
	for _, t := range ties {
		servers[t.At], own[t.At] = t.Server, own[t.At] || slices.Contains(clients, t.Server)
	}
	maps.DeleteFunc(servers, func(at string, _ int) bool { return own[at] })
	return servers, err
}
