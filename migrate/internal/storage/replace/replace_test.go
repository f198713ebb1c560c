package replace

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func write(t *testing.T, path, content string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(content), 0o600))
}

func TestGuard(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"same", "open", "sub/differs"} {
		write(t, dir+"/"+name, "1")
	}
	source, err := Describe([]string{dir}, func(uint64, uint64) bool { return false })
	must(t, err)
	write(t, dir+"/sub/differs", "2")
	write(t, dir+"/extra/file", "")
	g, err := NewGuard(&source.Trees[0], nil)
	must(t, err)
	if !slices.Equal(g.Differing, []string{dir + "/sub/differs"}) || !slices.Equal(g.Extra, []string{dir + "/extra"}) {
		t.Errorf("differing %q, extra %q", g.Differing, g.Extra)
	}
	defer g.Close()
	must(t, os.RemoveAll(dir+"/extra"), g.Watch(), g.Check())
	write(t, dir+"/sub/late", "")
	if g.Check() == nil {
		t.Error("a new file was not noticed")
	}
}

// Publish is repeated after a crash, and Rescue keeps what was written after the approval.
func TestSwap(t *testing.T) {
	for _, tt := range []struct{ inPlace, late bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
		t.Run(fmt.Sprintf("%+v", tt), func(t *testing.T) {
			top, pool := t.TempDir(), t.TempDir()
			s := Swap{Path: []byte(top + "/data"), Staged: ".pagurus-x", InPlace: tt.inPlace}
			write(t, top+"/data/old", "")
			write(t, pool+"/.pagurus-x/new", "")
			if !tt.late {
				s.Approved = time.Now().UnixNano()
			}
			staging, stagingErr := os.Open(pool)
			parent, parentErr := os.Open(s.Parent())
			must(t, stagingErr, parentErr)
			for range 2 {
				must(t, s.Publish(int(staging.Fd()), int(parent.Fd())))
			}
			must(t, staging.Close(), parent.Close())
			err := s.Rescue()
			must(t, s.Purge())
			if (err != nil) != tt.late {
				t.Errorf("Rescue: %v", err)
			}
			if kept := s.Parent() + "/data.replaced-x"; tt.late {
				must(t, os.Remove(kept+"/old"), os.Remove(kept))
			}
			if left, _ := filepath.Glob(top + "/*/*"); !slices.Equal(left, []string{top + "/data/new"}) {
				t.Errorf("left: %q", left)
			}
		})
	}
}
