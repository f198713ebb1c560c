package replog

import (
	"errors"
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"

	"github.com/pagurus-project/pagurus/migrate"
)

// What is repeated, refused or shown to nobody is no change; settings outlive a snapshot, and changes do not.
func TestChanges(t *testing.T) {
	f := newFSM(10, func(migrate.Record, []migrate.Effect) {}, func() {})
	created := command{id: "m1", event: migrate.Created{ID: "m1", Key: "k", PID: 7, From: "a", To: "b", Blockers: findings, At: at}}
	other := Setting{Kind: "of a later release", Value: []byte("1")}
	_, more, _ := f.changes(0)
	for i, c := range []command{
		created, created,
		{id: "m2", event: migrate.Created{ID: "m2", Key: "k", At: at}},
		{id: "m1", event: migrate.Running{}},
		{id: "m1", event: migrate.Forgotten{}},
		{address: addressEvents[0]},
		{address: addressEvents[0]},
		{address: addressEvents[1]},
		{address: addressEvents[2]},
		{address: addressEvents[2]},
		{setting: &setting},
		{setting: &setting},
		{setting: &Setting{Kind: "policy", Name: "p"}},
		{setting: &Setting{Kind: "policy", Name: "p"}},
		{setting: &other},
	} {
		f.Apply(&raft.Log{Index: uint64(i + 1), Data: encode(t, c)})
	}
	<-more
	changes, _, err := f.changes(0)
	var got []string
	for _, c := range changes {
		got = append(got, fmt.Sprint(c.Index, " ", c.Removed))
	}
	if diff := cmp.Diff([]string{"1 false", "6 false", "8 false", "9 true", "11 false", "13 true", "15 false"}, got); err != nil || diff != "" {
		t.Error(err, diff)
	}
	if rest, _, err := f.changes(12); err != nil || len(rest) != 2 {
		t.Errorf("behind 12: %v, %v", rest, err)
	}

	var s sink
	if err := errors.Join(f.snapshot().Persist(&s), f.Restore(readCloser(s.Bytes()))); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]Setting{other}, f.settings.sorted()); diff != "" {
		t.Error(diff)
	}
	for after, gone := range map[uint64]bool{14: true, 15: false, 16: true} {
		if _, _, err := f.changes(after); errors.Is(err, ErrGone) != gone {
			t.Errorf("behind %d, after a snapshot: %v", after, err)
		}
	}
}

func TestOldChangesGo(t *testing.T) {
	f := newFSM(10, nil, nil)
	for f.index < 2*keptChanges {
		f.applySetting(f.index+1, &Setting{Value: fmt.Append(nil, f.index)})
	}
	if kept, _, err := f.changes(keptChanges); err != nil || len(kept) != keptChanges || kept[0].Index != keptChanges+1 {
		t.Errorf("%d are kept, %v", len(kept), err)
	}
	if _, _, err := f.changes(keptChanges - 1); !errors.Is(err, ErrGone) {
		t.Errorf("one is missing, and that is not told: %v", err)
	}
}

// Whatever is written can be read from a snapshot, and its earlier versions do not fill the memory.
func TestLargeSettings(t *testing.T) {
	if _, err := encodeSetting(Setting{Value: make([]byte, maxValueBytes+1)}); err == nil {
		t.Error("one that is too large is written")
	}
	f, value := newFSM(10, nil, func() {}), make([]byte, maxValueBytes)
	for i := range uint64(100) {
		f.applySetting(i+1, &Setting{Value: value[i%2:]})
	}
	if kept := len(f.feed.changes); kept*maxValueBytes > 2*keptBytes || f.feed.since != uint64(100-kept) {
		t.Errorf("%d are kept, since %d", kept, f.feed.since)
	}
	var s sink
	if err := errors.Join(f.snapshot().Persist(&s), f.Restore(readCloser(s.Bytes()))); err != nil {
		t.Error(err)
	}
}
