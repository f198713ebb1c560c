package fleet

import (
	"context"
	"encoding/json"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/api"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

func told(pid, ppid int32, running, waiting float64, bytes uint64) *migratev1.ProcessLoad {
	return &migratev1.ProcessLoad{Process: &migratev1.Process{Pid: pid, Ppid: ppid, Threads: 2, ResidentBytes: bytes}, Running: running, Waiting: waiting}
}

func TestTreesAreSums(t *testing.T) {
	resp := &migratev1.MeasureLoadResponse{Cpus: 4, Running: 2, MemoryBytes: 100, FreeBytes: 25, Pressure: &migratev1.Pressure{Cpu: 0.5, Memory: 0.25}}
	resp.Processes = []*migratev1.ProcessLoad{told(2, 1, 0, 0, 1), told(3, 1, 0.5, 0.5, 1), told(4, 3, 0.5, 0, 2), told(5, 4, 0, 0.5, 3), told(6, 1, 0, 0, 60)}
	resp.Processes[3].Process.Migration = "m"
	h := hostLoad("a", resp)
	want := []api.TreeLoad{
		{PID: 6, ResidentBytes: 60, Processes: 1, Threads: 2},
		{PID: 3, Demand: api.Demand{Running: 1, Waiting: 1}, ResidentBytes: 6, Processes: 3, Threads: 6, Migration: "m"},
		{PID: 2, ResidentBytes: 1, Processes: 1, Threads: 2},
	}
	if diff := cmp.Diff(want, h.Trees); diff != "" || h.CPULoad() != 0.75 || h.MemoryLoad() != 1 {
		t.Errorf("%v of the processors, %v of the memory\n%s", h.CPULoad(), h.MemoryLoad(), diff)
	}
	if resp.Processes = nil; hostLoad("a", resp).Waiting != 0.5 {
		t.Error("pressure is not taken for waiting")
	}
}

// Whatever one host says, the document of all can be written, and is not much larger for it.
func TestLoadOfALiar(t *testing.T) {
	resp := &migratev1.MeasureLoadResponse{Running: math.NaN(), FreeBytes: math.MaxUint64, Pressure: &migratev1.Pressure{Cpu: math.Inf(1), Memory: -1}}
	resp.Processes = []*migratev1.ProcessLoad{nil, told(2, 1, 0, 0, 0), told(3, 2, 0, 0, 0), told(2, 3, 0, 0, 0), told(2, 1, 0, 0, 0)}
	long := strings.Repeat("x", 300)
	for pid := range int32(11_000) {
		p := told(10+pid, 1, math.MaxFloat64, math.MaxFloat64, math.MaxUint64)
		p.Process.Command, p.Process.Migration = long, long
		resp.Processes = append(resp.Processes, p)
	}
	h := hostLoad("a", resp)
	h.Processes = nil
	if text, err := json.Marshal([]any{h, h.CPULoad(), h.MemoryLoad()}); err != nil || len(text) > 20_000 || h.MemoryLoad() != 0 {
		t.Errorf("%d bytes, %v of the memory, %v", len(text), h.MemoryLoad(), err)
	}
}

// oldAgent is of a release before load was measured, on every host.
type oldAgent struct{ migratev1.AgentClient }

func (a oldAgent) Agent(string) (migratev1.AgentClient, error) { return a, nil }

func (oldAgent) MeasureLoad(context.Context, *migratev1.MeasureLoadRequest, ...grpc.CallOption) (*migratev1.MeasureLoadResponse, error) {
	return nil, status.Error(codes.Unimplemented, "unknown method MeasureLoad")
}

func TestOldAgentIsNamed(t *testing.T) {
	f := Fleet{Agents: oldAgent{}, Members: func() []member.Member {
		return []member.Member{{Name: "a", Role: trust.RoleAgent, Status: member.Alive}}
	}}
	if l := f.Load(t.Context(), time.Second); len(l.Hosts) > 0 || len(l.Silent) != 1 || l.Silent[0].Host != "a" || !strings.Contains(l.Silent[0].Why, "upgrade") {
		t.Errorf("%+v", l)
	}
}
