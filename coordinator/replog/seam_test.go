package replog

import (
	"bytes"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

type wholeBallast struct{}

func (wholeBallast) Drop() bool { return false }
func (wholeBallast) Fill() bool { return true }

// The test is a leader that does not hear the answer to the first entry behind a snapshot.
func TestEntriesBehindSnapshotAgain(t *testing.T) {
	address, follower := raft.NewInmemTransport("")
	_, leader := raft.NewInmemTransportWithTimeout("", testenv.Timeout)
	leader.Connect(address, follower)
	conf := raft.DefaultConfig()
	conf.Logger = hclog.NewNullLogger()
	l, err := New(Config{
		Name: "follower", Keep: 1, Timing: Timing{Heartbeat: time.Hour, Election: time.Hour, Lease: time.Minute},
		Full: func(bool) {}, Failed: func(err error) { t.Error(err) }, Changed: func(migrate.Record, []migrate.Effect) {}, AddressesChanged: func() {},
	}, Parts{Store: raft.NewInmemStore(), Ballast: wholeBallast{}, Snapshots: raft.NewInmemSnapshotStore(), Transport: follower, Raft: conf})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	var state bytes.Buffer
	if err := l.fsm.snapshot().write(&state); err != nil {
		t.Fatal(err)
	}
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}
	snapshot := raft.InstallSnapshotRequest{
		RPCHeader: header, SnapshotVersion: raft.SnapshotVersionMax, Term: 3, LastLogIndex: 17, LastLogTerm: 2, Size: int64(state.Len()),
		Configuration: raft.EncodeConfiguration(raft.Configuration{}),
	}
	var installed raft.InstallSnapshotResponse
	if err := leader.InstallSnapshot("", address, &snapshot, &installed, &state); err != nil || !installed.Success {
		t.Fatal(installed, err)
	}
	for i, tt := range []struct {
		after, term uint64
		taken       bool
	}{{17, 2, true}, {17, 2, true}, {17, 1, false}, {16, 2, false}, {19, 3, false}, {18, 3, true}} {
		req := raft.AppendEntriesRequest{RPCHeader: header, Term: 3, PrevLogEntry: tt.after, PrevLogTerm: tt.term, Entries: []*raft.Log{{Index: tt.after + 1, Term: 3, Type: raft.LogNoop}}}
		var resp raft.AppendEntriesResponse
		if err := leader.AppendEntries("", address, &req, &resp); err != nil || resp.Success != tt.taken {
			t.Errorf("request %d, %+v: %v, %v", i, tt, resp.Success, err)
		}
	}
}
