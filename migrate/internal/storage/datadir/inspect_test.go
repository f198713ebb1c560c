package datadir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
)

func populate(t *testing.T, names string) (top string) {
	t.Helper()
	top = t.TempDir()
	for name := range strings.FieldsSeq(names) {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(top, name)), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(top, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return top
}

func TestInspect(t *testing.T) {
	const appends = unix.O_WRONLY | unix.O_APPEND
	for name, tt := range map[string]struct {
		files     string // the first is open
		fd, flags int
		want      Usage
	}{
		"lone data file":       {"d/db", 3, unix.O_RDWR, Usage{Directory: "/d"}},
		"superseded sibling":   {"d/db d/moved", 3, unix.O_RDWR, Usage{Directory: "/d"}},
		"table":                {"cwd/d/t.MYD cwd/d/t.frm", 3, unix.O_RDWR, Usage{Directory: "/cwd", Siblings: []string{"/cwd/d/t.frm"}}},
		"append-only database": {"cwd/aof/1.aof cwd/aof/manifest", 3, appends, Usage{Directory: "/cwd", Siblings: []string{"/cwd/aof/manifest"}}},
		"segments":             {"d/2.log d/1.log", 3, appends, Usage{Directory: "/d", Siblings: []string{"/d/1.log"}}},
		"rotated log":          {"d/a.log d/a.log.1 d/a.log-20260101.gz", 3, appends, Usage{Directory: "/d", Log: true}},
		"standard output":      {"d/out d/other", 1, appends, Usage{Log: true}},
		"not UTF-8":            {"d/\xff d/\xfe", 3, unix.O_RDWR, Usage{Directory: "/d", Siblings: []string{"/d/\xfe"}}},
	} {
		t.Run(name, func(t *testing.T) {
			top := populate(t, tt.files)
			path := filepath.Join(top, strings.Fields(tt.files)[0])
			var st unix.Stat_t
			if err := unix.Stat(path, &st); err != nil {
				t.Fatal(err)
			}
			inventory := &image.Image{
				Processes: []image.Process{{Cwd: top + "/cwd", Descriptors: []image.Descriptor{{FD: tt.fd}}}},
				Files: []image.File{{
					Kind: image.FileRegular, Path: path, Flags: tt.flags,
					Identity: &image.Identity{Device: st.Dev, Inode: st.Ino, Mode: st.Mode, Written: true},
				}},
			}
			superseded := func(path string) bool { return filepath.Base(path) == "moved" }
			if err := Inspect(inventory, time.Now().Add(time.Hour), func(int) []string { return nil }, superseded).Attach(inventory); err != nil {
				t.Fatal(err)
			}
			r, err := Attached(inventory)
			if err != nil {
				t.Fatal(err)
			}
			relative := cmp.Comparer(func(a, b string) bool { return strings.TrimPrefix(a, top) == strings.TrimPrefix(b, top) })
			if diff := cmp.Diff(tt.want, r.Usage(path), relative); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestArgumentPaths(t *testing.T) {
	top := populate(t, "conf out/x")
	for arg, want := range map[string][]string{
		top + "/conf":                 {top + "/conf"},
		"conf":                        {top + "/conf"},
		"--config=conf":               {top + "/conf"},
		"-D" + top + "/out":           {top + "/out"},
		top + "/out/%03d.ts":          {top + "/out"},
		"file://" + top + "/conf":     {top + "/conf"},
		top + "/conf:" + top + "/out": {top + "/conf", top + "/out"},
		"word":                        nil,
		"/proc/self/status":           nil,
		"/no/such/path":               nil,
	} {
		if diff := cmp.Diff(want, argumentPaths([]string{"program", arg}, top)); diff != "" {
			t.Errorf("%s: %s", arg, diff)
		}
	}
}

func TestWatchedWorkingDirectoryIsNotListed(t *testing.T) {
	for name, tt := range map[string]struct {
		watched  string
		mask     uint32
		siblings int
	}{
		"itself":         {"cwd", unix.IN_ACCESS, 0},
		"a subdirectory": {"cwd/d", unix.IN_ALL_EVENTS, 0},
		"its parent":     {".", unix.IN_OPEN, 0},
		"for writes":     {"cwd", unix.IN_MODIFY | unix.IN_CREATE, 1},
	} {
		t.Run(name, func(t *testing.T) {
			top := populate(t, "cwd/d/file")
			watch := image.InotifyWatch{Path: filepath.Join(top, tt.watched), Mask: tt.mask}
			fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Close(fd)
			if _, err := unix.InotifyAddWatch(fd, watch.Path, watch.Mask); err != nil {
				t.Fatal(err)
			}
			inventory := &image.Image{
				Processes: []image.Process{{Cwd: top + "/cwd"}},
				Files:     []image.File{{Kind: image.FileInotify, Inotify: &image.Inotify{Watches: []image.InotifyWatch{watch}}}},
			}
			r := Inspect(inventory, time.Now().Add(time.Hour), func(int) []string { return nil }, func(string) bool { return false })
			if u := r.Usage(top + "/cwd"); u.Directory != top+"/cwd" || len(u.Siblings) != tt.siblings {
				t.Errorf("usage %+v, want %d siblings", u, tt.siblings)
			}
			if n, err := unix.IoctlGetInt(fd, unix.TIOCINQ); n != 0 || err != nil {
				t.Errorf("%d bytes of events are queued: %v", n, err)
			}
		})
	}
}
