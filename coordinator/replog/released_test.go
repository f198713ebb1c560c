package replog

import (
	"bytes"
	"errors"
	"io"
	"reflect"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"google.golang.org/protobuf/proto"

	"github.com/pagurus-project/pagurus/internal/compat"
	"github.com/pagurus-project/pagurus/migrate"
	raftlogv1 "github.com/pagurus-project/pagurus/proto/raftlog/v1"
)

// An upgraded coordinator must know that a migration is armed, or it could abort one that has committed.
// The API does not report that, so this test reads the log and the snapshot directly.
func TestReleasedArmedLog(t *testing.T) {
	const (
		armedEvent = "\x82\x01\x02\x08\x02" // field 16 of an Entry, with epoch 2
		armedFlag  = "\xc0\x01\x01"         // field 24 of a Record
	)
	compat.Gate{Files: "armed/log.db.gz", Since: compat.Third, Check: checkArmedLog, Breaks: []compat.Break{
		{Old: armedEvent, New: "\x82\x7f\x02\x08\x02", Want: "decoding entry"},
		{Old: armedEvent, New: "\x82\x01\x02\x78\x02", Want: "the release has"},
		{Files: "armed/snapshot", Old: armedFlag, New: "\xc0\x7f\x01", Want: "the snapshot has"},
	}}.Run(t)
}

func checkArmedLog(t testing.TB, r compat.Release, name string) {
	empty := func() *fsm { return newFSM(10, func(migrate.Record, []migrate.Effect) {}, func() {}) }
	replayed, restored := empty(), empty()
	for _, entry := range storedCommands(t, r.TempFile(t, name)) {
		checkReencoding(t, entry)
		replayed.Apply(entry)
	}
	if all := replayed.records(); len(all) != 1 || !all[0].Armed || all[0].State != migrate.StatePrecopy {
		t.Fatalf("the log has %+v, want one armed migration", all)
	}
	if err := restored.Restore(io.NopCloser(bytes.NewReader(r.File(t, "armed/snapshot")))); err != nil {
		t.Fatal(err)
	}
	got, want := restored.snapshot(), replayed.snapshot()
	if !reflect.DeepEqual(got.records, want.records) || !reflect.DeepEqual(got.addresses, want.addresses) {
		t.Errorf("the snapshot has\n%+v\nbut the log has\n%+v", got, want)
	}
}

func storedCommands(t testing.TB, path string) (commands []*raft.Log) {
	store, err := raftboltdb.New(raftboltdb.Options{Path: path, NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	last, err := store.LastIndex()
	for index := uint64(1); err == nil && index <= last; index++ {
		entry := new(raft.Log)
		if err = store.GetLog(index, entry); entry.Type == raft.LogCommand {
			commands = append(commands, entry)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return commands
}

func checkReencoding(t testing.TB, entry *raft.Log) {
	var data []byte
	c, err := decodeEntry(entry.Data)
	switch {
	case err != nil:
		t.Fatalf("decoding entry %d: %v", entry.Index, err)
	case c.setting != nil:
		data, err = encodeSetting(*c.setting)
	case c.address != nil:
		data, err = encodeAddress(c.address)
	default:
		data, err = encodeEntry(c.id, c.event)
	}
	var released, current raftlogv1.Entry
	if err := errors.Join(err, proto.Unmarshal(entry.Data, &released), proto.Unmarshal(data, &current)); err != nil {
		t.Fatal(err)
	}
	if !proto.Equal(&released, &current) {
		t.Errorf("entry %d is %v; the release has %v", entry.Index, &current, &released)
	}
}
