package inventory

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/convert"
	"github.com/pagurus-project/pagurus/agent/load"
	"github.com/pagurus-project/pagurus/internal/procfs"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// Describe returns the machine's kernel, size and load.
func Describe() (*migratev1.DescribeResponse, error) {
	var name unix.Utsname
	memory, err1 := procfs.ReadMeminfo()
	loadavg, err2 := os.ReadFile("/proc/loadavg")
	if err := cmp.Or(os.NewSyscallError("uname", unix.Uname(&name)), err1, err2); err != nil {
		return nil, err
	}
	load1, err := parseLoadavg(loadavg)
	return &migratev1.DescribeResponse{
		Kernel: unix.ByteSliceToString(name.Release[:]), Cpus: uint32(runtime.NumCPU()), MemoryBytes: memory.Total, FreeBytes: memory.Available, Load1: load1,
	}, err
}

// parseLoadavg returns the load of the last minute.
func parseLoadavg(data []byte) (float64, error) {
	word, _, _ := strings.Cut(string(data), " ")
	load, err := strconv.ParseFloat(word, 64)
	if err == nil && !(load >= 0 && load <= math.MaxUint32) {
		err = strconv.ErrRange
	}
	if err != nil {
		return 0, fmt.Errorf("parsing loadavg: %w", err)
	}
	return load, nil
}

// MeasureLoad samples the machine and its processes for a while.
func (h *Host) MeasureLoad(ctx context.Context, window time.Duration) (*migratev1.MeasureLoadResponse, error) {
	sample, err1 := load.Measure(ctx, window)
	memory, err2 := procfs.ReadMeminfo()
	if err := cmp.Or(err1, err2); err != nil {
		return nil, err
	}
	resp := &migratev1.MeasureLoadResponse{Cpus: uint32(runtime.NumCPU()), Running: sample.Running, MemoryBytes: memory.Total, FreeBytes: memory.Available}
	if p := sample.Pressure; p != nil {
		resp.Pressure = &migratev1.Pressure{Cpu: p.CPU, Memory: p.Memory, Io: p.IO}
	}
	list, err := h.Processes(ctx)
	for _, p := range list {
		u := sample.Processes[p.PID]
		resp.Processes = append(resp.Processes, &migratev1.ProcessLoad{Process: convert.Process(p), Running: u.Running, Waiting: u.Waiting})
	}
	return resp, err
}
