package sim

import (
	"bytes"
	"context"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// A transport is raft's, by the world's network.
type transport struct {
	life   *life
	ctx    context.Context
	close  context.CancelFunc
	called chan raft.RPC
}

var _ raft.WithPreVote = (*transport)(nil)

func newTransport(l *life) *transport {
	t := &transport{life: l, called: make(chan raft.RPC)}
	t.ctx, t.close = context.WithCancel(l.ctx)
	return t
}

func exchange[Request, Response any](t *transport, id raft.ServerID, name string, request *Request, response *Response, data []byte) error {
	if t.ctx.Err() != nil {
		return raft.ErrTransportShutdown
	}
	servers := t.life.w.servers
	to := servers[slices.IndexFunc(servers, func(s *server) bool { return s.name == string(id) })]
	ctx, cancel := context.WithTimeout(t.ctx, 10*time.Second)
	defer cancel()
	sent := *request
	answer, err := t.life.call(ctx, &to.node, name, func(_ context.Context, there *life) (any, error) {
		other, answers := there.serves.(*coordinator).transport, make(chan raft.RPCResponse, 1)
		select {
		case other.called <- raft.RPC{Command: &sent, Reader: bytes.NewReader(data), RespChan: answers}:
		case <-other.ctx.Done():
		}
		select {
		case a := <-answers:
			if other.ctx.Err() == nil {
				return a.Response, a.Error
			}
		case <-other.ctx.Done():
		}
		return nil, errUnavailable
	})
	if err == nil {
		*response = *answer.(*Response)
	}
	return err
}

func (t *transport) AppendEntries(id raft.ServerID, _ raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if len(req.Entries) == 0 {
		return exchange(t, id, "", req, resp, nil)
	}
	return exchange(t, id, "AppendEntries", req, resp, nil)
}

func (t *transport) RequestPreVote(id raft.ServerID, _ raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return exchange(t, id, "", req, resp, nil)
}

func (t *transport) RequestVote(id raft.ServerID, _ raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return exchange(t, id, "RequestVote", req, resp, nil)
}

func (t *transport) TimeoutNow(id raft.ServerID, _ raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return exchange(t, id, "TimeoutNow", req, resp, nil)
}

func (t *transport) InstallSnapshot(id raft.ServerID, _ raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, r io.Reader) error {
	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return exchange(t, id, "InstallSnapshot", req, resp, data)
}

func (*transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (t *transport) Close() error {
	t.close()
	return nil
}

func (t *transport) Consumer() <-chan raft.RPC                             { return t.called }
func (t *transport) LocalAddr() raft.ServerAddress                         { return raft.ServerAddress(t.life.name) }
func (*transport) EncodePeer(_ raft.ServerID, a raft.ServerAddress) []byte { return []byte(a) }
func (*transport) DecodePeer(b []byte) raft.ServerAddress                  { return raft.ServerAddress(b) }
func (*transport) SetHeartbeatHandler(func(raft.RPC))                      {}
