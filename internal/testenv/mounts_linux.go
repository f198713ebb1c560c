package testenv

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// FileSystems are the types that FileSystem can mount.
var FileSystems = []string{"tmpfs", "overlay", "ext4", "xfs", "btrfs"}

// FileSystem mounts a new, empty file system for the duration of a test and returns its mount point.
func FileSystem(t testing.TB, kind string) string {
	t.Helper()
	Root(t)
	top := t.TempDir()
	at := filepath.Join(top, "mount")
	err := os.Mkdir(at, 0o755)
	switch kind {
	case "tmpfs":
		err = errors.Join(err, syscall.Mount(kind, at, kind, 0, ""))
	case "overlay":
		err = errors.Join(err, os.Mkdir(top+"/lower", 0o755), os.Mkdir(top+"/upper", 0o755), os.Mkdir(top+"/work", 0o755))
		if err = errors.Join(err, syscall.Mount(kind, at, kind, 0, fmt.Sprintf("lowerdir=%[1]s/lower,upperdir=%[1]s/upper,workdir=%[1]s/work", top))); err != nil {
			Unsupported(t, err) // not every file system can be an upper layer
		}
	default:
		const script = `truncate -s 600M "$1" && "$0" "$1" && mount -o loop "$1" "$2"`
		if out, err := exec.Command("sh", "-c", script, Tool(t, "mkfs."+kind), top+"/image", at).CombinedOutput(); err != nil {
			Unsupported(t, fmt.Errorf("making %s: %w: %s", kind, err, out))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(at, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return at
}

// Cgroup makes a version 2 cgroup and returns its directory. It must be empty when the test ends.
func Cgroup(t testing.TB) string {
	t.Helper()
	Root(t)
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(mounts)) {
		fields := strings.Fields(line)
		if fields[2] != "cgroup2" {
			continue
		}
		dir, err := os.MkdirTemp(fields[1], "test-")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := os.Remove(dir); err != nil {
				t.Error(err)
			}
		})
		return dir
	}
	Unsupported(t, errors.New("no cgroup2 file system is mounted"))
	return ""
}
