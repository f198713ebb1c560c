package kind

import (
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
)

type counters struct{ used, closed int }

func (c *counters) Close() error {
	c.closed++
	return nil
}

var migrationCounters, imageCounters = PerMigration(Zero[counters]), PerImage(Zero[counters])

func TestStateLifetimes(t *testing.T) {
	d, other := NewTreeDump(image.Host{}, Readers{}, nil), NewTreeDump(image.Host{}, Readers{}, nil)
	migrationCounters(&ProcessDump{TreeDump: d}).used++
	imageCounters(d).used++
	if migrationCounters(other).used+imageCounters(other).used != 0 {
		t.Error("two migrations share state")
	}
	d.BeginImage()
	if kept, reset := migrationCounters(d).used, imageCounters(d).used; kept != 1 || reset != 0 {
		t.Errorf("after BeginImage: per-migration %d, per-image %d; want 1 and 0", kept, reset)
	}
	if err := d.Close(); err != nil || migrationCounters(d).closed != 1 {
		t.Errorf("Close: %v, state closed %d times", err, migrationCounters(d).closed)
	}
}
