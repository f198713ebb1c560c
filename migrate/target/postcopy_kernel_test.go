package target

import (
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
)

func TestPostCopyIsRefusedOnOldKernels(t *testing.T) {
	for mode, refused := range map[migrate.Mode]bool{"": false, migrate.ModeHybrid: true, migrate.ModePostCopy: true} {
		c := &kind.Check{Findings: &kind.Findings{}, Host: image.Host{Kernel: "6.1.0-40-amd64"}}
		checkPostCopy(c, migrate.Options{Mode: mode})
		if got := len(c.Blockers) == 1 && strings.Contains(c.Blockers[0].Detail, "needs Linux 6.18"); got != refused {
			t.Errorf("mode %q has the blockers %v", mode, c.Blockers)
		}
	}
}
