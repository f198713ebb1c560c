package stage

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
)

// Whoever dies while something has its name leaves a plan that removes it.
func TestFleeting(t *testing.T) {
	dir := t.TempDir()
	var plan, saved Fleeting
	saves := 0
	namer := Namer{&plan, func() error { saved, saves = slices.Clone(plan), saves+1; return nil }}
	mkdir := func(dir string) {
		t.Helper()
		if err := namer.Create(dir, func(name string) error { return os.Mkdir(filepath.Join(dir, name), 0o700) }); err != nil {
			t.Fatal(err)
		}
	}
	plan.Foresee(&image.Image{Processes: []image.Process{{Cwd: dir + "/gone/too", CwdRemoved: &image.Removed{}}}})
	if mkdir(dir); saves != 0 {
		t.Error("what was foreseen waits for a disk")
	}
	mkdir(dir) // where the first name is taken
	saved.Discard()
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("%v are left, %v", left, err)
	}

	for i := range 2 * maxFleeting {
		below := filepath.Join(dir, strconv.Itoa(i))
		if err := os.Mkdir(below, 0o700); err != nil {
			t.Fatal(err)
		}
		mkdir(below)
		saved.Discard()
		if err := os.Remove(below); err != nil || len(saved) > maxFleeting {
			t.Fatalf("%v, by a plan of %d", err, len(saved))
		}
	}

	full := errors.New("the disk is full")
	namer.Save = func() error { return full }
	if err := namer.Create("/", func(string) error { return nil }); !errors.Is(err, full) {
		t.Errorf("it is made without a plan: %v", err)
	}
}
