package workload

import (
	"context"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/migrate"
)

// Found is the main process of a workload.
type Found struct {
	PID     int
	Manager string
	Name    string
	ID      string

	supervisor int      // conmon or containerd's shim
	arguments  []string // of the supervisor
	bundle     string
}

// Label returns the workload's name as in migrate.Process.
func (f *Found) Label() string {
	if f.Manager == Systemd {
		return migrate.UnitPrefix + f.Name
	}
	return migrate.ContainerPrefix + f.Name
}

// runcRoot is where runc keeps the state of containers by default.
const runcRoot = "/run/runc"

// A Finder identifies workloads. It caches what it learns, so use one for each listing. The zero value is ready.
type Finder struct {
	runc   map[int]runcState
	docker map[string]string // names by ID
	units  map[string]int    // main PIDs by name
}

// Container returns nil unless a process is the init of a container.
func (r *Finder) Container(ctx context.Context, pid int) *Found {
	status, err := procfs.Process{PID: pid}.Status()
	if err != nil || len(status.NSPIDs) != 2 || status.NSPIDs[1] != 1 {
		return nil
	}
	f := &Found{PID: pid, supervisor: status.PPID, arguments: argumentsOf(status.PPID)}
	parent, err := procfs.Process{PID: status.PPID}.Status()
	switch program := path.Base(f.arguments[0]); {
	case err != nil:
		return nil
	case parent.UIDs[0] != 0: // rootless, or an impostor whose arguments would choose what root runs
		return nil
	case program == "conmon":
		f.Manager, f.Name, f.ID, f.bundle = Podman, f.flag("-n"), f.flag("-c"), f.flag("-b")
	case strings.HasPrefix(program, "containerd-shim"):
		f.Manager, f.Name, f.ID = Containerd, f.flag("-id"), f.flag("-id")
		if f.bundle, _ = (procfs.Process{PID: f.supervisor}).Link("cwd"); f.flag("-namespace") == "moby" {
			if r.docker == nil {
				r.docker = dockerNames(ctx)
			}
			if f.Manager = Docker; r.docker[f.ID] != "" {
				f.Name = r.docker[f.ID]
			}
		}
	default:
		if r.runc == nil {
			r.runc = runcStates()
		}
		state, known := r.runc[pid]
		if !known {
			return nil
		}
		f.Manager, f.Name, f.ID, f.bundle, f.supervisor = Runc, state.ID, state.ID, state.bundle(), 0
	}
	return f
}

// UnitOf returns nil unless a process belongs to a system service.
func UnitOf(pid int) *Found {
	text, err := procfs.Process{PID: pid}.Read("cgroup")
	_, group, _ := strings.Cut(string(text), "0::/")
	parts := strings.Split(strings.TrimSpace(group), "/")
	at := slices.IndexFunc(parts, func(part string) bool { return !strings.HasSuffix(part, ".slice") })
	if err != nil || at < 1 || !strings.HasSuffix(parts[at], ".service") || strings.HasPrefix(parts[at], "user@") {
		return nil
	}
	return &Found{PID: pid, Manager: Systemd, Name: parts[at]}
}

// Unit returns nil unless a process is the main process of a system service.
func (r *Finder) Unit(ctx context.Context, pid int) *Found {
	f := UnitOf(pid)
	if f != nil && r.units == nil {
		r.units = mainPIDs(ctx)
	}
	if f == nil || r.units[f.Name] != pid {
		return nil
	}
	return f
}

func argumentsOf(pid int) []string {
	line, _ := procfs.Process{PID: pid}.Read("cmdline") // it may have exited
	return strings.Split(strings.TrimSuffix(string(line), "\x00"), "\x00")
}

// flag returns the supervisor's argument after a flag.
func (f *Found) flag(name string) string { return flagIn(f.arguments, name) }

func flagIn(arguments []string, names ...string) string {
	for i, argument := range arguments {
		name, value, joined := strings.Cut(argument, "=")
		switch {
		case !slices.Contains(names, name):
		case joined:
			return value
		case i+1 < len(arguments):
			return arguments[i+1]
		}
	}
	return ""
}

// runcState is a part of runc's state.json.
type runcState struct {
	ID     string `json:"id"`
	PID    int    `json:"init_process_pid"`
	Start  uint64 `json:"init_process_start"`
	Config struct {
		Labels []string `json:"labels"`
	} `json:"config"`
}

const bundleLabel = "bundle="

func (s runcState) bundle() string {
	for _, label := range s.Config.Labels {
		if bundle, ok := strings.CutPrefix(label, bundleLabel); ok {
			return bundle
		}
	}
	return ""
}

// runcStates returns the running containers by PID.
func runcStates() map[int]runcState {
	all := make(map[int]runcState)
	paths, _ := filepath.Glob(filepath.Join(runcRoot, "*", "state.json"))
	for _, path := range paths {
		var s runcState
		if readJSON(path, &s) != nil {
			continue
		}
		if stat, err := (procfs.Process{PID: s.PID}).Stat(); err == nil && stat.StartTime == s.Start {
			all[s.PID] = s
		}
	}
	return all
}

// daemons returns the PIDs of root's processes with a name, outside any container.
func daemons(name string) (found []int) {
	pids, _ := procfs.All()
	for _, pid := range pids {
		if comm, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/comm"); string(comm) != name+"\n" {
			continue
		}
		if status, err := (procfs.Process{PID: pid}).Status(); err == nil && status.UIDs[0] == 0 && len(status.NSPIDs) == 1 {
			found = append(found, pid)
		}
	}
	return found
}

// listeners returns the paths at which the daemons with a name listen. Only a socket that such a process
// of this host holds is ever used, so no default path is assumed.
func listeners(name string) (paths []string) {
	held := make(map[string]bool)
	for _, pid := range daemons(name) {
		links, _ := procfs.Process{PID: pid}.FDLinks() // it may have exited
		for _, l := range links {
			held[l.Target] = true
		}
	}
	table, _ := os.ReadFile("/proc/net/unix")
	for line := range strings.Lines(string(table)) {
		const flagsAt, inodeAt, pathAt, accepting = 3, 6, 7, "00010000"
		if f := strings.Fields(line); len(f) > pathAt && f[flagsAt] == accepting && held["socket:["+f[inodeAt]+"]"] && path.IsAbs(f[pathAt]) {
			paths = append(paths, f[pathAt])
		}
	}
	slices.Sort(paths)
	return paths
}
