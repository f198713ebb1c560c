package stage

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// A cleanup removes the placeholders that a crash has left, but nothing else that has their names.
func TestDiscardPlaceholders(t *testing.T) {
	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	var plan Fleeting
	for _, name := range []string{"left/inner", "used", "link"} {
		plan.reserve(placeholders(in(name)))
	}
	for _, err := range []error{
		unix.Mkdir(in("left"), placeholderMode), unix.Mkdir(in("used"), 0o755), unix.Symlink("used", in("link")),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if os.Geteuid() == 0 {
		if err := unix.Mkdir(in("left/inner"), placeholderMode); err != nil {
			t.Fatal(err)
		}
	}
	plan.Discard()
	for name, want := range map[string]bool{"left": false, "used": true, "link": true} {
		if _, err := os.Lstat(in(name)); (err == nil) != want {
			t.Errorf("%s exists: %t, want %t", name, err == nil, want)
		}
	}
}
