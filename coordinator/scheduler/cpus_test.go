package scheduler

import (
	"context"
	"log/slog"
	"strconv"
	"testing"

	"google.golang.org/grpc"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// cpuAgent is the agent of a host whose name is its number of CPUs.
type cpuAgent struct {
	release
	cpus uint32
}

func (cpuAgent) Agent(host string) (migratev1.AgentClient, error) {
	cpus, err := strconv.Atoi(host)
	return cpuAgent{cpus: uint32(cpus)}, err
}

func (a cpuAgent) Inspect(context.Context, *migratev1.InspectRequest, ...grpc.CallOption) (*migratev1.InspectResponse, error) {
	return &migratev1.InspectResponse{Inventory: []byte{1}, Cpus: a.cpus}, nil
}

func (a cpuAgent) Reserve(context.Context, *migratev1.ReserveRequest, ...grpc.CallOption) (*migratev1.ReserveResponse, error) {
	return &migratev1.ReserveResponse{Cpus: a.cpus}, nil
}

func TestMoreCPUsWarning(t *testing.T) {
	s := New(liar{}, cpuAgent{}, nil, nil, DefaultTiming(), func(string) {}, slog.New(slog.DiscardHandler))
	for hosts, want := range map[[2]string]int{{"4", "64"}: 1, {"64", "4"}: 0, {"4", "04"}: 0, {"0", "4"}: 0} {
		var f found
		l := look{pid: 7, from: hosts[0], to: hosts[1]}
		s.lookAtTarget(t.Context(), l, s.lookAtSource(t.Context(), l, &f), &f)
		if len(f.blockers) > 0 || len(f.warnings) != want || want > 0 && f.warnings[0].Code != migrate.CodeCPU {
			t.Errorf("%q CPUs: blockers %v, warnings %v", hosts, f.blockers, f.warnings)
		}
	}
}
