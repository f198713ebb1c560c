package workload

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pagurus-project/pagurus/internal/procfs"
	sd "github.com/pagurus-project/pagurus/internal/systemd"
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

// Label sets the Workload of each process that is the init of a container or the main process of a service.
// If a manager does not answer, the labels are incomplete and must not be used.
func Label(ctx context.Context, list []migrate.Process) error {
	var r finder
	services := make(map[int]*Found) // by index
	var names []string
	for i, p := range list {
		found, err := r.container(ctx, p.PID)
		if found != nil {
			list[i].Workload = found.Label()
		} else if err == nil && p.PPID == 1 {
			if found, err = UnitOf(p.PID); found != nil {
				services[i], names = found, append(names, found.Name)
			}
		}
		if err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	main, err := mainPIDs(ctx, slices.Compact(names)...)
	if err != nil {
		return fmt.Errorf("asking systemd for its services: %w", err)
	}
	for i, f := range services {
		if main[f.Name] == f.PID {
			list[i].Workload = f.Label()
		}
	}
	return nil
}

// ContainerOf returns nil unless a process is the init of a container.
func ContainerOf(ctx context.Context, pid int) (*Found, error) {
	return new(finder).container(ctx, pid)
}

// A finder caches the managers' answers for one listing.
type finder struct {
	runc   map[int]runcState
	docker map[string]string // names by ID
}

func (r *finder) container(ctx context.Context, pid int) (*Found, error) {
	status, err := procfs.Process{PID: pid}.Status()
	if err != nil || len(status.NSPIDs) != 2 || status.NSPIDs[1] != 1 {
		return nil, unlessGone(err)
	}
	parent, err := procfs.Process{PID: status.PPID}.Status()
	if err != nil || parent.UIDs[0] != 0 { // rootless, or an impostor whose arguments would choose what root runs
		return nil, unlessGone(err)
	}
	f := &Found{PID: pid, supervisor: status.PPID}
	if f.arguments, err = argumentsOf(status.PPID); err != nil {
		return nil, unlessGone(err)
	}
	switch program := path.Base(f.arguments[0]); {
	case program == "conmon":
		f.Manager, f.Name, f.ID, f.bundle = Podman, f.flag("-n"), f.flag("-c"), f.flag("-b")
	case strings.HasPrefix(program, "containerd-shim"):
		f.Manager, f.Name, f.ID = Containerd, f.flag("-id"), f.flag("-id")
		if f.bundle, err = (procfs.Process{PID: f.supervisor}).Link("cwd"); err != nil {
			return nil, unlessGone(err)
		}
		if f.flag("-namespace") != "moby" {
			break
		}
		if r.docker == nil {
			if r.docker, err = dockerNames(ctx); err != nil {
				return nil, fmt.Errorf("asking Docker for its containers: %w", err)
			}
		}
		f.Manager, f.Name = Docker, cmp.Or(r.docker[f.ID], f.ID) // it may be starting or stopping
	default:
		if r.runc == nil {
			if r.runc, err = runcStates(); err != nil {
				return nil, fmt.Errorf("listing runc's containers: %w", err)
			}
		}
		state, known := r.runc[pid]
		if !known {
			return nil, nil
		}
		f.Manager, f.Name, f.ID, f.bundle, f.supervisor = Runc, state.ID, state.ID, state.bundle(), 0
	}
	return f, nil
}

// UnitOf returns nil unless a process belongs to a system service.
func UnitOf(pid int) (*Found, error) {
	text, err := procfs.Process{PID: pid}.Read("cgroup")
	service, _ := sd.ServiceOf(sd.Cgroup(text))
	if service == "" || !exists(systemdDir) {
		return nil, unlessGone(err)
	}
	return &Found{PID: pid, Manager: Systemd, Name: service}, nil
}

// argumentsOf returns at least one element.
func argumentsOf(pid int) ([]string, error) {
	line, err := procfs.Process{PID: pid}.Read("cmdline")
	return strings.Split(strings.TrimSuffix(string(line), "\x00"), "\x00"), err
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
func runcStates() (map[int]runcState, error) {
	all := make(map[int]runcState)
	entries, err := os.ReadDir(runcRoot)
	if unlessGone(err) != nil {
		return nil, err
	}
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		var s runcState
		var stat procfs.Stat
		err := readJSON(filepath.Join(runcRoot, e.Name(), "state.json"), &s)
		if err == nil {
			stat, err = procfs.Process{PID: s.PID}.Stat()
		}
		if unlessGone(err) != nil {
			return nil, err
		}
		if err == nil && stat.StartTime == s.Start {
			all[s.PID] = s
		}
	}
	return all, nil
}

// daemons returns the PIDs of root's processes with a name, outside any container.
func daemons(name string) (found []int, err error) {
	pids, err := procfs.All()
	if err != nil {
		return nil, err
	}
	for _, pid := range pids {
		proc := procfs.Process{PID: pid}
		comm, err := proc.Read("comm")
		if string(comm) == name+"\n" {
			status, failed := proc.Status()
			if err = failed; err == nil && status.UIDs[0] == 0 && len(status.NSPIDs) == 1 {
				found = append(found, pid)
			}
		}
		if unlessGone(err) != nil {
			return nil, err
		}
	}
	return found, nil
}

// listeners returns the daemons with a name and the paths at which they listen. Only a socket that such a process
// of this host holds is ever used, so no default path is assumed.
func listeners(name string) (pids []int, paths []string, err error) {
	if pids, err = daemons(name); err != nil {
		return nil, nil, err
	}
	held := make(map[string]bool)
	for _, pid := range pids {
		links, err := procfs.Process{PID: pid}.FDLinks()
		if unlessGone(err) != nil {
			return nil, nil, err
		}
		for _, l := range links {
			held[l.Target] = true
		}
	}
	table, err := os.ReadFile("/proc/net/unix")
	for line := range strings.Lines(string(table)) {
		const flagsAt, inodeAt, pathAt, accepting = 3, 6, 7, "00010000"
		if f := strings.Fields(line); len(f) > pathAt && f[flagsAt] == accepting && held["socket:["+f[inodeAt]+"]"] && path.IsAbs(f[pathAt]) {
			paths = append(paths, f[pathAt])
		}
	}
	slices.Sort(paths)
	return pids, paths, err
}
