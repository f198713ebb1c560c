package replog

import (
	"reflect"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestArmedIsStored checks that a new leader learns from entries, and from a snapshot, that it must not simply abort.
func TestArmedIsStored(t *testing.T) {
	for _, event := range []migrate.Event{migrate.Armed{Epoch: 7}, migrate.Disarmed{At: time.Unix(5, 0).UTC()}} {
		data, err := encodeEntry("m", event)
		if err != nil {
			t.Fatal(err)
		}
		if c, err := decodeEntry(data); err != nil || c.event != event {
			t.Errorf("%+v became %+v, %v", event, c.event, err)
		}
	}
	abort := &migrate.Decided{Decision: migrate.DecisionAbort, Reason: "cancelled", Source: migrate.OutcomeResumed}
	r, err := recordFromProto(recordToProto(migrate.Record{ID: "m", State: migrate.StatePrecopy, Armed: true, Revoked: abort}))
	if err != nil || !r.Armed || !reflect.DeepEqual(r.Revoked, abort) {
		t.Errorf("got %+v, %v", r, err)
	}
}
