package scheduler

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// A release is an agent of some version, which has one answer to preflight.
type release struct {
	migratev1.AgentClient
	version string
	answer  codes.Code
}

func (r release) Describe(context.Context, *migratev1.DescribeRequest, ...grpc.CallOption) (*migratev1.DescribeResponse, error) {
	return &migratev1.DescribeResponse{AgentVersion: r.version}, nil
}

func (r release) Inspect(context.Context, *migratev1.InspectRequest, ...grpc.CallOption) (*migratev1.InspectResponse, error) {
	return &migratev1.InspectResponse{Inventory: []byte{1}}, status.Error(r.answer, "what is that?")
}

func (r release) Reserve(context.Context, *migratev1.ReserveRequest, ...grpc.CallOption) (*migratev1.ReserveResponse, error) {
	return &migratev1.ReserveResponse{}, status.Error(r.answer, "what is that?")
}

type releases map[string]release

func (r releases) Agent(host string) (migratev1.AgentClient, error) { return r[host], nil }

func TestOtherReleasesAreRefusedByName(t *testing.T) {
	for _, tt := range []struct {
		from, to release
		want     migrate.Code
		says     string
	}{
		{release{version: "v1", answer: codes.Unimplemented}, release{version: "v2"}, migrate.CodeVersion, `host-a, version "v1", does not support the request: what is that?`},
		{release{version: "v1"}, release{version: "v1", answer: codes.Unimplemented}, migrate.CodeVersion, `host-b, version "v1", does not`},
		{release{version: "v2"}, release{version: "v1", answer: codes.InvalidArgument}, migrate.CodeVersion, `host-b, version "v1", unlike version "v2" on host-a`},
		{release{version: "v2"}, release{version: "v2", answer: codes.InvalidArgument}, migrate.CodeReserve, "what is that?"},
		{release{version: "v2"}, release{version: "v1", answer: codes.Internal}, migrate.CodeReserve, "what is that?"},
	} {
		s := New(liar{}, releases{"host-a": tt.from, "host-b": tt.to}, nil, nil, DefaultTiming(), func(string) {}, slog.New(slog.DiscardHandler))
		var f found
		l := look{pid: 7, from: "host-a", to: "host-b"}
		s.lookAtTarget(t.Context(), l, s.lookAtSource(t.Context(), l, &f), &f)
		if len(f.blockers) != 1 || f.blockers[0].Code != tt.want || !strings.Contains(f.blockers[0].Detail, tt.says) {
			t.Errorf("from %+v to %+v: %v", tt.from, tt.to, f.blockers)
		}
	}
}
