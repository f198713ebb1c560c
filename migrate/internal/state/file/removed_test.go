package file

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
)

// What a user has put in the place of a directory that is about to be removed stays as it is.
func TestRemoveOpened(t *testing.T) {
	dir := t.TempDir()
	theirs := filepath.Join(dir, "theirs")
	name := filepath.Join(dir, "new")
	for what, replace := range map[string]func() error{
		"a link":             func() error { return os.Symlink(theirs, name) },
		"one with something": func() error { return os.Rename(theirs, name) },
	} {
		if err := os.MkdirAll(filepath.Join(theirs, "something"), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := replace(); err != nil {
			t.Fatal(err)
		}
		if fd, err := removeOpened(name); err == nil {
			unix.Close(fd)
			t.Errorf("%s was taken for the new directory", what)
		}
		if _, err := os.Stat(filepath.Join(name, "something")); err != nil {
			t.Error(err)
		}
		if err := os.RemoveAll(name); err != nil {
			t.Fatal(err)
		}
	}
}

// A removed directory is open again as it was, also by a program that follows no links.
func TestRemovedDirectory(t *testing.T) {
	dir := t.TempDir()
	f := &image.File{
		Kind: image.FileDirectory, Path: filepath.Join(dir, "gone", "too"), Flags: unix.O_DIRECTORY | unix.O_NOFOLLOW,
		Removed: &image.Removed{Mode: 0o751, UID: uint32(os.Getuid()), GID: uint32(os.Getgid())},
	}
	r := kind.NewTreeRestore(&image.Image{})
	defer r.Close()
	stage.StagedOf(r).Namer = stage.Namer{Plan: new(stage.Fleeting), Save: func() error { return nil }}
	fd, err := RegularFile.Open(r, f)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0); err != nil || flags&unix.O_NOFOLLOW == 0 {
		t.Errorf("it has the flags %o, %v", flags, err)
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Nlink != 0 || st.Mode != unix.S_IFDIR|0o751 {
		t.Errorf("%d names, mode %o, %v", st.Nlink, st.Mode, err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("%v are left, %v", left, err)
	}
}
