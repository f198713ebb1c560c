package source

import (
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/memory/precopy"
)

// A restore takes about as long as the dump, so a fixed timeout would abort every large tree on a slow host.
func TestFinalTimeoutGrowsWithTheDump(t *testing.T) {
	for dump, want := range map[time.Duration]time.Duration{0: 10 * time.Second, 5 * time.Second: 50 * time.Second} {
		m := &freeze{Migration: &Migration{attempt: &attempt{host: new(Host), image: new(image.Image)}}, dumped: time.Time{}.Add(dump)}
		if got := m.patience(&precopy.Survey{}); got != want {
			t.Errorf("after a dump of %v, the timeout is %v, want %v", dump, got, want)
		}
	}
}
