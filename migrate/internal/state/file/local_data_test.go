package file

import (
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stale"
)

func TestUnreadableStaleRecordsStopAMigration(t *testing.T) {
	copies := stale.In(t.TempDir())
	if err := os.WriteFile(string(copies), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := AddListed(new(kind.TreeDump), new(image.Image), copies, func(int) bool { return true }); !errors.Is(err, unix.ENOTDIR) {
		t.Errorf("AddListed: %v, want ENOTDIR", err)
	}
	if err := AttachLocalData(new(kind.TreeDump), new(image.Image), copies, nil); !errors.Is(err, unix.ENOTDIR) {
		t.Errorf("AttachLocalData: %v, want ENOTDIR", err)
	}
	c := kindtest.CheckOf(t, migrate.CarryNone)
	c.Storage.Stale = copies.Index()
	if CheckLeftBehind(c); len(c.Blockers) != 1 || !strings.Contains(c.Blockers[0].Detail, "checking for stale copies") {
		t.Errorf("the destination's blockers are %v", c.Blockers)
	}
}
