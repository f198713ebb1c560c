package precopy

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/file"
)

// New times have shared anonymous memory compared only if the tree has a descriptor for it; a birth always does.
func TestSharedMemoryIsComparedOnlyForUntrackedWrites(t *testing.T) {
	for _, c := range []struct {
		name      string
		described bool
		births    uint64
		compared  bool
	}{{"mapped", false, 0, false}, {"described", true, 0, true}, {"birth", false, 1, true}} {
		path := filepath.Join(t.TempDir(), "object")
		if err := os.WriteFile(path, make([]byte, image.PageSize), 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		o := newObject(&file.Object{Object: image.Object{Kind: image.ObjectSharedAnonymous}, File: f, Described: func() bool { return c.described }}, true)
		if _, _, err := o.survey(t.Context(), stores{}, image.PageSize, Lives{}, false); err != nil {
			t.Fatal(err)
		}
		if err := os.Chtimes(path, time.Time{}, time.Unix(1, 0)); err != nil {
			t.Fatal(err)
		}
		// No hash was noted, so a comparison finds the page.
		send, _, err := o.survey(t.Context(), stores{}, image.PageSize, Lives{Started: c.births}, true)
		if err != nil || (len(send) > 0) != c.compared {
			t.Errorf("%s: sends %v, %v", c.name, send, err)
		}
	}
}
