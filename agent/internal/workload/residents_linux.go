package workload

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/internal/workload/sandbox"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// A resident is a running container of this host, whichever program manages it.
type resident struct {
	pid        int
	found      *sandbox.Found // nil unless a supported manager has it
	namespaces map[string]string
	mounts     []*procfs.Mount
	addresses  []netip.Addr
}

// sharable are the namespaces that containers can have in common.
var sharable = []string{"net", "ipc", "uts"}

// residents lists the first processes of all PID namespaces but the host's.
func (m *Managers) residents(ctx context.Context) (all []*resident, err error) {
	pids, err := procfs.All()
	if err != nil {
		return nil, err
	}
	for _, pid := range pids {
		if r, err := readResident(pid); procfs.UnlessGone(err) != nil && !errors.Is(err, unix.EINVAL) { // EINVAL: it is a zombie
			return nil, fmt.Errorf("inspecting the container of process %d: %w", pid, err)
		} else if r != nil && err == nil {
			all = append(all, r)
		}
	}
	found, err := m.containers.Mains(ctx, convert.Each(all, func(r *resident) migrate.Process { return migrate.Process{PID: r.pid} }))
	for _, f := range found {
		all[slices.IndexFunc(all, func(r *resident) bool { return r.pid == f.PID })].found = f
	}
	if err != nil {
		return nil, err
	}
	return all, m.containers.Groups(ctx, found)
}

func readResident(pid int) (*resident, error) {
	proc := procfs.Process{PID: pid}
	status, err := proc.Status()
	if err != nil || len(status.NSPIDs) < 2 || status.NSPIDs[1] != 1 {
		return nil, err
	}
	r := &resident{pid: pid, namespaces: make(map[string]string)}
	for _, name := range sharable {
		theirs, err1 := proc.Link("ns/" + name)
		ours, err2 := os.Readlink("/proc/self/ns/" + name)
		if err := cmp.Or(err1, err2); err != nil {
			return nil, err
		}
		if theirs != ours {
			r.namespaces[name] = theirs
		}
	}
	if r.mounts, err = proc.Mounts(); err != nil || r.namespaces["net"] == "" {
		return r, err
	}
	own, _, err := addressesOf(pid)
	r.addresses = convert.Each(own, netip.Prefix.Addr)
	return r, err
}

func (r *resident) String() string {
	if r.found == nil {
		return fmt.Sprint("the container of process ", r.pid)
	}
	return "container " + r.found.Name
}

// shares returns a namespace that two containers have in common, or "".
func (r *resident) shares(other *resident) string {
	for _, name := range sharable {
		if r.namespaces[name] != "" && r.namespaces[name] == other.namespaces[name] {
			return name
		}
	}
	return ""
}

// uses reports whether the container mounts a directory or a part of it, and whether it can write there.
func (r *resident) uses(l sandbox.Location) (reads, writes bool) {
	for _, m := range r.mounts {
		if int(m.Major) == l.Major && int(m.Minor) == l.Minor && sandbox.Below(l.Path, m.Root) {
			reads, writes = true, writes || strings.HasPrefix(m.Options, "rw")
		}
	}
	return reads, writes
}
