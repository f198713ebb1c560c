package guests

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/cluster/member"
	"github.com/pagurus-project/pagurus/migrate"
	migratev1 "github.com/pagurus-project/pagurus/proto/migrate/v1"
)

// A connection at host-a lives on host-b. Whatever a third host says, neither of them is told to change that.
func FuzzThirdHost(f *testing.F) {
	connections := []*migratev1.Connection{{Local: "10.0.0.1:80", Remote: "10.0.0.9:1"}}
	passed := func(migration, to string) []*migratev1.Passed {
		return []*migratev1.Passed{{Migration: migration, Connections: connections, To: []string{to}}}
	}
	for _, lie := range []*migratev1.ListGuestsResponse{
		{Addresses: []string{"10.0.0.3", "10.0.0.2"}, Guests: connections},
		{Addresses: []string{"10.0.0.1"}, Passed: passed("m", "10.0.0.2"), Relayed: []*migratev1.Relayed{{Migration: "m", To: "host-b", Streams: 1}}},
		{Addresses: []string{"10.0.0.3"}, Passed: passed("own", "10.0.0.1")},
	} {
		data, err := proto.Marshal(lie)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	agents := []member.Member{
		{Name: "host-0", Meta: member.Meta{GRPC: "10.0.0.3:1"}}, {Name: "host-a", Meta: member.Meta{GRPC: "10.0.0.1:1"}}, {Name: "host-b", Meta: member.Meta{GRPC: "10.0.0.2:1"}},
	}
	records := []migrate.Record{{ID: "m", PID: 7, From: "host-a", To: "host-b", State: migrate.StateDone}, {ID: "own", PID: 8, From: "host-0", To: "host-a", State: migrate.StateDone}}
	f.Fuzz(func(t *testing.T, data []byte) {
		var lie migratev1.ListGuestsResponse
		if proto.Unmarshal(data, &lie) != nil {
			return
		}
		s := newSurvey(agents, map[string]view{
			"host-0": viewOf(&lie),
			"host-a": viewOf(&migratev1.ListGuestsResponse{Addresses: []string{"10.0.0.1"}, Passed: passed("m", "10.0.0.2")}),
			"host-b": viewOf(&migratev1.ListGuestsResponse{Addresses: []string{"10.0.0.2"}, Guests: connections}),
		}, records)
		var k Keeper
		for range missedAtMost {
			if orders := k.judge(s); orders["host-a"] != nil || orders["host-b"] != nil {
				t.Fatalf("the orders are %v", orders)
			}
		}
		if told := s.passedOn()["m"]; len(told) != 1 || told[0] != (migrate.PassedOn{Host: "host-a", To: "host-b", Connections: 1}) {
			t.Errorf("of the migration is told %+v", told)
		}
	})
}
