package replog

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/migrate"
)

// Errors of [Log.Restore].
var (
	ErrNoSnapshot = errors.New("not a valid cluster snapshot")
	ErrUnsettled  = errors.New("a migration is in progress")
)

// Snapshot returns all that the log holds, no older than the call, for [Log.Restore]; but not the oldest migrations, as far as it would
// be longer than so many bytes with them. Only the leader can do it.
func (l *Log) Snapshot(ctx context.Context, most int) ([]byte, error) {
	if err := l.Barrier(ctx); err != nil {
		return nil, err
	}
	return l.fsm.snapshot().within(most)
}

func (s snapshot) within(most int) ([]byte, error) {
	var content bytes.Buffer
	all := s.records
	s.records = nil
	if err := s.write(&content); err != nil {
		return nil, err
	}
	room := most - content.Len()
	for i, r := range slices.Backward(all) {
		if room -= binary.MaxVarintLen32 + proto.Size(recordToProto(r)); room < 0 {
			break
		}
		s.records = all[i:]
	}
	content.Reset()
	err := s.write(&content)
	return content.Bytes(), err
}

// Restore has the log of all servers hold what a snapshot does, of this cluster or another one, and nothing else. Only the leader can do it.
//
// Migrations that were under way then are left out: they were decided since, and a second decision could run a second copy. An agent
// that still waits for one of them leaves its process frozen. A setting that check objects to makes it [ErrNoSnapshot].
func (l *Log) Restore(ctx context.Context, content []byte, check func(Setting) error) error {
	s, err := readSnapshot(bufio.NewReader(bytes.NewReader(content)))
	for i := 0; err == nil && i < len(s.settings); i++ {
		err = check(s.settings[i])
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNoSnapshot, err)
	}
	l.restoring.Lock()
	defer l.restoring.Unlock()
	if err := l.Barrier(ctx); err != nil {
		return err
	}
	if now := l.Unsettled(); len(now) > 0 {
		return fmt.Errorf("%w: wait for %s to finish before restoring", ErrUnsettled, now[0].ID)
	}
	s.records = slices.DeleteFunc(s.records, func(r migrate.Record) bool { return !r.Settled() })
	// Hosts tell newer lists of addresses by the log's index, and may have heard of entries that neither this log nor the snapshot
	// knows. No log has had as many as there were microseconds.
	s.index = max(l.raft.LastIndex(), uint64(time.Now().UnixMicro()))
	var restored bytes.Buffer
	if err := s.write(&restored); err != nil {
		return err
	}
	meta := &raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Index: s.index, Size: int64(restored.Len())}
	if err := l.await(func() error { return l.raft.Restore(meta, &restored, enqueueTimeout) }); err != nil {
		return fmt.Errorf("restoring a snapshot: %w", err)
	}
	return nil
}
