package replog

import (
	"context"
	"errors"
	"slices"

	"github.com/hashicorp/raft"
)

// A follower that was given a snapshot has no entry at its index. raft (v1.7.3, appendEntries) accepts entries behind that one only as
// long as it has none: if its answer to the first ones is lost, it refuses them from then on, and gets the same snapshot again and again.
// That ends with the leader's next snapshot, or never, if it takes this follower to write anything.
//
//	snapshot  17 │ 18        the follower
//	    after 17 : 18 19     the leader, once more: "failed to get previous log"

// A seam is a transport that looks for the entry before such a request in the snapshots, too.
type seam struct {
	Transport
	entries   raft.LogStore
	snapshots raft.SnapshotStore
	calls     chan raft.RPC
}

// Consumer implements raft.Transport.
func (s *seam) Consumer() <-chan raft.RPC { return s.calls }

// pass hands calls on until ctx ends.
func (s *seam) pass(ctx context.Context) {
	for {
		select {
		case call := <-s.Transport.Consumer():
			if req, ok := call.Command.(*raft.AppendEntriesRequest); ok && s.followsSnapshot(req) {
				checked := *req
				checked.PrevLogEntry, checked.PrevLogTerm = 0, 0 // nothing is left to be compared
				call.Command = &checked
			}
			select {
			case s.calls <- call:
			case <-ctx.Done():
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// followsSnapshot reports a request for what is right behind a snapshot, where the log goes on from.
func (s *seam) followsSnapshot(req *raft.AppendEntriesRequest) bool {
	var entry raft.Log
	if req.PrevLogEntry == 0 || !errors.Is(s.entries.GetLog(req.PrevLogEntry, &entry), raft.ErrLogNotFound) || s.entries.GetLog(req.PrevLogEntry+1, &entry) != nil {
		return false
	}
	all, _ := s.snapshots.List() // or raft refuses it, and it comes again
	return slices.ContainsFunc(all, func(m *raft.SnapshotMeta) bool { return m.Index == req.PrevLogEntry && m.Term == req.PrevLogTerm })
}
