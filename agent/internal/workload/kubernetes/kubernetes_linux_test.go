package kubernetes

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func TestFence(t *testing.T) {
	f := fence(t.TempDir())
	kubeletWrites := func() error { return os.WriteFile(f.hosts(), []byte("hosts"), 0o644) }
	check(t, kubeletWrites())
	mounted, err := os.Stat(f.hosts())
	if check(t, err, f.raise(), f.raise()); kubeletWrites() == nil {
		t.Error("the kubelet can write behind the fence")
	}
	check(t, f.lift(), f.lift(), kubeletWrites())
	now, _ := os.Stat(f.hosts())
	if left, _ := os.ReadDir(string(f)); len(left) != 1 || !os.SameFile(mounted, now) {
		t.Errorf("lift has left %v, or another file", left)
	}
	if check(t, f.raise(), f.seal()); !errors.Is(f.lift(), errMigrated) || kubeletWrites() == nil {
		t.Error("a sealed fence was lifted")
	}
	check(t, os.RemoveAll(string(f)), f.lift(), f.seal()) // the pod was deleted
}

func TestCheckHandler(t *testing.T) {
	for handler, want := range map[string]bool{
		`{"PodAnnotations": ["a/b", "pagurus/*"], "options": {"BinaryName": "/wrapper"}}`: true,
		`{"PodAnnotations": ["*"], "options": {"BinaryName": "/wrapper"}}`:                false,
		`{"options": {"BinaryName": "/wrapper"}}`:                                         false,
		`{"PodAnnotations": ["pagurus/*"], "options": null}`:                              false,
		`null`: false,
	} {
		if err := checkHandler(`{"containerd": {"runtimes": {"pagurus": `+handler+`}}}`, "/wrapper"); (err == nil) != want {
			t.Errorf("%s: %v", handler, err)
		}
	}
}

func TestRenameRevision(t *testing.T) {
	dir := t.TempDir()
	check(t, os.MkdirAll(dir+"/..2026_1.2/key", 0o755), os.Symlink("..2026_1.2", dir+"/..data"))
	for _, name := range []string{"", "..", "../../x", "..data"} {
		if renameRevision(dir, "..2026_1.2", name) == nil {
			t.Errorf("the name %q was accepted", name)
		}
	}
	check(t, renameRevision(dir, "..2026_1.2", "..2025_3.4"))
	if path, err := filepath.EvalSymlinks(dir + "/..data/key"); path != dir+"/..2025_3.4/key" {
		t.Errorf("got %q, %v", path, err)
	}
}
