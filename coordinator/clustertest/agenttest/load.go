package agenttest

import (
	"context"

	"github.com/pagurus-project/pagurus/internal/wait"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// SetDemand has a process want so many processors, wherever it is.
func (w *World) SetDemand(pid int, processors float64) { w.demands.Store(pid, processors) }

// MeasureLoad answers for the host of Describe, whose processes share what it has.
func (a *Agent) MeasureLoad(ctx context.Context, req *migratev1.MeasureLoadRequest) (*migratev1.MeasureLoadResponse, error) {
	if !wait.Sleep(ctx, req.GetWindow().AsDuration()) {
		return nil, ctx.Err()
	}
	host, err := a.Describe(ctx, nil)
	list, _ := a.ListProcesses(ctx, nil) // which never fails
	resp := &migratev1.MeasureLoadResponse{Cpus: host.GetCpus(), MemoryBytes: host.GetMemoryBytes(), FreeBytes: host.GetFreeBytes()}
	wanted := 0.0
	for _, p := range list.GetProcesses() {
		stored, _ := a.world.demands.Load(int(p.GetPid()))
		demand, _ := stored.(float64)
		resp.Processes, wanted = append(resp.Processes, &migratev1.ProcessLoad{Process: p, Running: demand}), wanted+demand
	}
	resp.Running = min(wanted, float64(resp.GetCpus()))
	for _, p := range resp.GetProcesses() {
		if wanted > resp.GetRunning() {
			p.Waiting = p.GetRunning() * (1 - resp.GetRunning()/wanted)
			p.Running -= p.GetWaiting()
		}
	}
	return resp, err
}
