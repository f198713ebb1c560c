package fleet

import (
	"context"
	"encoding/json"
	"math"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/coordinator/replog"
	"github.com/pagurus-project/pagurus/coordinator/settings"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
	"github.com/pagurus-project/pagurus/trust"
)

// A parrot answers each call with the same bytes, and is a log without settings.
type parrot struct {
	grpc.ClientConnInterface
	settings.Log
	answer []byte
}

func (p parrot) Agent(string) (migratev1.AgentClient, error) { return migratev1.NewAgentClient(p), nil }

func (parrot) Setting(string, string) replog.Setting { return replog.Setting{} }

func (p parrot) Invoke(_ context.Context, _ string, _, reply any, _ ...grpc.CallOption) error {
	return migratev1.Counting(100).Unmarshal(mem.BufferSlice{mem.SliceBuffer(p.answer)}, reply)
}

// Whatever a host says of itself, its processes and its load: the documents can be written, and are about that host.
func FuzzAnswers(f *testing.F) {
	for _, m := range []proto.Message{
		&migratev1.DescribeResponse{Host: "b", Kernel: "6", Load1: math.NaN(), Capabilities: &migratev1.Capabilities{CpuFeatures: []string{"avx"}, Users: []uint32{1}}},
		&migratev1.ListProcessesResponse{Processes: []*migratev1.Process{{Pid: 2, Ppid: 3, Command: "x"}, {Pid: 3, Ppid: 2, Migration: "m"}}},
		&migratev1.MeasureLoadResponse{
			Cpus: 2, Running: 1, MemoryBytes: 9, Pressure: &migratev1.Pressure{Cpu: 0.5},
			Processes: []*migratev1.ProcessLoad{told(2, 1, 1, 1, 1), told(3, 2, math.Inf(1), 0, math.MaxUint64), told(3, 3, 0, 0, 0)},
		},
	} {
		data, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		p, every := parrot{answer: data}, func(string) bool { return true }
		fleet := Fleet{
			Agents: p, Settings: settings.New(p), Unsettled: func() []migrate.Record { return nil },
			Members: func() []member.Member {
				return []member.Member{{Name: "a", Role: trust.RoleAgent, Status: member.Alive}}
			},
		}
		hosts, load := fleet.Hosts(t.Context(), every), fleet.Load(t.Context(), time.Second)
		processes, _ := fleet.Processes(t.Context(), every)
		all := []any{hosts, load, processes, migrate.Roots(processes), migrate.Tree(processes, 2), fleet.CapabilitiesOf(t.Context(), "a")}
		for _, h := range load.Hosts {
			if all = append(all, h.CPULoad(), h.MemoryLoad()); h.Name != "a" || h.CPULoad() < 0 || h.MemoryLoad() < 0 {
				t.Errorf("its load is %+v", h)
			}
		}
		if _, err := json.Marshal(all); err != nil || len(hosts) != 1 || hosts[0].Name != "a" || len(processes) > 100 {
			t.Errorf("%+v, %v", all, err)
		}
	})
}
