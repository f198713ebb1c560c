package agent

import (
	"context"
	"runtime"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/agent/load"
	"github.com/pagurus-project/pagurus/internal/procfs"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// MeasureLoad watches the host and its processes for a while.
func (o orders) MeasureLoad(ctx context.Context, req *migratev1.MeasureLoadRequest) (*migratev1.MeasureLoadResponse, error) {
	window := req.GetWindow().AsDuration()
	if window <= 0 || window > time.Minute {
		return nil, status.Errorf(codes.InvalidArgument, "measurement window %v must be greater than 0 and at most one minute", window)
	}
	resp, err := o.agent.measureLoad(ctx, window)
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	return resp, nil
}

func (a *Agent) measureLoad(ctx context.Context, window time.Duration) (*migratev1.MeasureLoadResponse, error) {
	sample, err := load.Measure(ctx, window)
	if err != nil {
		return nil, err
	}
	memory, err := procfs.ReadMeminfo()
	if err != nil {
		return nil, err
	}
	resp := &migratev1.MeasureLoadResponse{Cpus: uint32(runtime.NumCPU()), Running: sample.Running, MemoryBytes: memory.Total, FreeBytes: memory.Available}
	if p := sample.Pressure; p != nil {
		resp.Pressure = &migratev1.Pressure{Cpu: p.CPU, Memory: p.Memory, Io: p.IO}
	}
	list, err := a.processes(ctx)
	for _, p := range processesToProto(list) {
		u := sample.Processes[int(p.GetPid())]
		resp.Processes = append(resp.Processes, &migratev1.ProcessLoad{Process: p, Running: u.Running, Waiting: u.Waiting})
	}
	return resp, err
}
