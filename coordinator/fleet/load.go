package fleet

import (
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/scheduler"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Bounds on what a host may say of its load: beyond any machine, and such that no sum of it overflows.
const (
	mostCPUs    = 1 << 16
	mostThreads = 1 << 22
	mostBytes   = 1 << 48
)

// What is told of each tree and host, a thousand times in one document.
const (
	commandBytes = 80
	reasonBytes  = 200
)

// Load has all hosts that are alive measure theirs for a window, of a minute at most. It is worth waiting for: the host that is slow to
// answer is the one that matters.
func (f *Fleet) Load(ctx context.Context, window time.Duration) api.Load {
	agents := slices.DeleteFunc(f.agents(func(string) bool { return true }), func(m member.Member) bool { return m.Status != member.Alive })
	hosts, since := make([]api.HostLoad, len(agents)), time.Now()
	errs := f.ask(ctx, agents, window+listPatience, func(ctx context.Context, i int, agent migratev1.AgentClient) error {
		resp, err := agent.MeasureLoad(ctx, &migratev1.MeasureLoadRequest{Window: durationpb.New(window)})
		hosts[i] = hostLoad(agents[i].Name, resp)
		return err
	})
	load := api.Load{Since: since, At: time.Now(), Hosts: []api.HostLoad{}, Silent: []api.HostNote{}}
	for i, h := range hosts {
		switch err := errs[i]; {
		case status.Code(err) == codes.Unimplemented:
			load.Silent = append(load.Silent, api.HostNote{Host: h.Name, Why: "its agent is too old to report load: upgrade it"})
		case err != nil:
			load.Silent = append(load.Silent, api.HostNote{Host: agents[i].Name, Why: migrate.Clip(scheduler.Message(err), reasonBytes)})
		default:
			h.Labels, _ = f.Settings.Labels.Find(h.Name)
			h.Unschedulable = f.Settings.Drains.Has(h.Name)
			load.Hosts = append(load.Hosts, h)
		}
	}
	return load
}

func within(f, most float64) float64 { return min(max(0, scheduler.Finite(f)), most) }

func hostLoad(name string, resp *migratev1.MeasureLoadResponse) api.HostLoad {
	h := api.HostLoad{Name: name, CPUs: int(min(max(1, resp.GetCpus()), mostCPUs)), MemoryBytes: min(max(1, resp.GetMemoryBytes()), mostBytes)}
	h.Running, h.FreeBytes = within(resp.GetRunning(), mostCPUs), min(resp.GetFreeBytes(), h.MemoryBytes)
	var listed []*migratev1.Process
	for _, p := range resp.GetProcesses() {
		listed = append(listed, p.GetProcess())
	}
	processes := scheduler.Processes(listed, name)
	for i, p := range processes {
		told := resp.GetProcesses()[i]
		p.ResidentBytes = min(p.ResidentBytes, h.MemoryBytes)
		d := api.Demand{Running: within(told.GetRunning(), mostCPUs), Waiting: within(told.GetWaiting(), mostThreads)}
		h.Processes, h.Waiting = append(h.Processes, api.ProcessLoad{Process: p, Demand: d}), h.Waiting+d.Waiting
	}
	if p := resp.GetPressure(); p != nil {
		h.Pressure = &api.Pressure{CPU: within(p.GetCpu(), 1), Memory: within(p.GetMemory(), 1), IO: within(p.GetIo(), 1)}
		h.Waiting = max(h.Waiting, h.Pressure.CPU) // which also knows of threads that have ended
	}
	h.Trees = trees(h.Processes, migrate.Roots(processes))
	h.SortTrees()
	return h
}

func trees(all []api.ProcessLoad, roots []migrate.Process) []api.TreeLoad {
	byPID, children := make(map[int]api.ProcessLoad), make(map[int][]int)
	for _, p := range all {
		byPID[p.PID], children[p.PPID] = p, append(children[p.PPID], p.PID)
	}
	sums := []api.TreeLoad{}
	for _, root := range roots {
		t := api.TreeLoad{PID: root.PID, Command: migrate.Clip(root.Command, commandBytes), UID: root.UID, Workload: root.Workload}
		for left := []int{root.PID}; len(left) > 0; left = left[1:] {
			p, there := byPID[left[0]]
			if !there {
				continue
			}
			delete(byPID, p.PID) // the list is a host's word, and may have one twice
			left = append(left, children[p.PID]...)
			t.Running, t.Waiting, t.ResidentBytes = t.Running+p.Running, t.Waiting+p.Waiting, t.ResidentBytes+p.ResidentBytes
			t.Processes, t.Threads, t.Sockets = t.Processes+1, t.Threads+p.Threads, t.Sockets+p.Sockets
			t.Migration = cmp.Or(t.Migration, migrate.Clip(p.Migration, commandBytes))
		}
		if t.Processes > 0 {
			sums = append(sums, t)
		}
	}
	return sums
}
