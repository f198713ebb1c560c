package file

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
)

// What was looked at is opened if it is there still, and nothing else.
func TestSeen(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	write := func(path string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(path), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	f := &image.File{Kind: image.FileRegular, Path: path, Identity: &image.Identity{Mode: unix.S_IFREG}}
	seen := kind.NewSeen(nil)
	open := func() error {
		fd, err := seen.Open(f, unix.O_RDWR)
		if err == nil {
			unix.Close(fd)
		}
		return err
	}
	write(path)
	write(filepath.Join(dir, "secret"))
	if err := open(); !errors.Is(err, kind.ErrReplaced) {
		t.Errorf("before it was looked at: %v", err)
	}
	c := kindtest.CheckOf(t, "", *f)
	c.Seen = seen
	RegularFile.Check(c, f)
	if err := open(); err != nil || !seen.Has(f) {
		t.Errorf("as it was: %v", err)
	}
	for name, replace := range map[string]func() error{
		"another file": func() error { return os.WriteFile(path, nil, 0o600) },
		"a link":       func() error { return os.Symlink("secret", path) },
		"a pipe":       func() error { return unix.Mkfifo(path, 0o600) },
	} {
		if err := errors.Join(os.Remove(path), replace()); err != nil {
			t.Fatal(err)
		}
		if err := open(); !errors.Is(err, kind.ErrReplaced) {
			t.Errorf("%s: %v", name, err)
		}
	}
	var st unix.Stat_t
	if err := unix.Stat(filepath.Join(dir, "secret"), &st); err != nil {
		t.Fatal(err)
	}
	if file, err := kind.OpenSame(dir, unix.O_RDONLY, &st); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("what was another file before: %v, %v", file, err)
	}
}
