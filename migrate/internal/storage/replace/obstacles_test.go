package replace

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
)

func mount(t *testing.T, kind, at, options string) {
	t.Helper()
	testenv.Root(t)
	must(t, os.MkdirAll(at, 0o700))
	if err := unix.Mount(kind, at, kind, 0, options); err != nil {
		testenv.Unsupported(t, err)
	}
	t.Cleanup(func() { must(t, unix.Unmount(at, unix.MNT_DETACH)) })
}

func guard(t *testing.T, dir string) *Guard {
	t.Helper()
	source, err := Describe([]string{dir}, func(uint64, uint64) bool { return false })
	must(t, err)
	g, err := NewGuard(&source.Trees[0], nil)
	must(t, err)
	return g
}

func TestSwapOnOverlay(t *testing.T) {
	for name, inPlace := range map[string]bool{"renamed": false, "in place": true} {
		t.Run(name, func(t *testing.T) {
			top := t.TempDir()
			mount(t, "tmpfs", top, "")
			for _, path := range []string{"lower/data/old", "lower/data/sub/deep/old", "upper/data/sub/own/old", "work/.keep"} {
				write(t, top+"/"+path, "")
			}
			merged := top + "/merged"
			mount(t, "overlay", merged, strings.ReplaceAll("lowerdir=@/lower,upperdir=@/upper,workdir=@/work,redirect_dir=off", "@", top))
			write(t, merged+"/.pagurus-pool/.pagurus-x/sub/new", "")
			s := Swap{Path: []byte(merged + "/data"), Staged: ".pagurus-x", InPlace: inPlace, Approved: time.Now().UnixNano()}
			staging, stagingErr := os.Open(merged + "/.pagurus-pool")
			parent, parentErr := os.Open(s.Parent())
			must(t, stagingErr, parentErr, Probe(int(staging.Fd()), int(parent.Fd()), ".pagurus-probe"))
			for range 2 {
				must(t, s.Publish(int(staging.Fd()), int(parent.Fd())))
			}
			must(t, staging.Close(), parent.Close(), s.Rescue(), s.Purge(), os.RemoveAll(merged+"/.pagurus-pool"))
			var left []string
			must(t, filepath.WalkDir(merged, func(path string, _ os.DirEntry, err error) error {
				left = append(left, strings.TrimPrefix(path, merged))
				return err
			}))
			if !slices.Equal(left, []string{"", "/data", "/data/sub", "/data/sub/new"}) {
				t.Errorf("left: %q", left)
			}
		})
	}
}

// Each obstacle appears after the guard's inspection, and without an inotify event.
func TestObstacles(t *testing.T) {
	const immutable, appendOnly = 0x10, 0x20 // FS_IMMUTABLE_FL and FS_APPEND_FL (ioctl_iflags(2))
	flag := func(path string, flags int) func(*testing.T, string) {
		return func(t *testing.T, top string) {
			f, err := os.Open(top + path)
			must(t, err)
			defer f.Close()
			if err := unix.IoctlSetPointerInt(int(f.Fd()), unix.FS_IOC_SETFLAGS, flags); err != nil {
				testenv.Feature(t, 6, 0, err)
			}
		}
	}
	for name, tt := range map[string]struct {
		inPlace bool
		block   func(t *testing.T, top string)
	}{
		"append-only parent":  {false, flag("", appendOnly)},
		"immutable directory": {false, flag("/data", immutable)},
		"immutable entry":     {true, flag("/data/sub", immutable)},
		"mount point":         {false, func(t *testing.T, top string) { mount(t, "tmpfs", top+"/data", "") }},
		"mount inside":        {false, func(t *testing.T, top string) { mount(t, "tmpfs", top+"/data/sub", "") }},
		"read-only":           {false, func(t *testing.T, top string) { must(t, unix.Mount("", top, "", unix.MS_REMOUNT|unix.MS_RDONLY, "")) }},
	} {
		t.Run(name, func(t *testing.T) {
			top := t.TempDir()
			mount(t, "tmpfs", top, "")
			write(t, top+"/data/sub/file", "")
			g := guard(t, top+"/data")
			g.InPlace = tt.inPlace
			must(t, CheckDirectory(top), g.CheckRenames())
			tt.block(t, top)
			err := errors.Join(CheckDirectory(top), g.CheckRenames())
			if _, ok := errors.AsType[*Obstacle](err); !ok {
				t.Errorf("got %v, want an obstacle", err)
			}
		})
	}
}

// user starts a process that runs a Python statement in a directory and then leaves it.
func user(t *testing.T, dir, statement string) int {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), testenv.Tool(t, "python3"), "-c", "import ctypes, os, time\n"+statement+"\nprint(flush=True); time.sleep(1000)")
	cmd.Dir = dir
	out, err := cmd.StdoutPipe()
	must(t, err, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the context kills it
	_, err = out.Read(make([]byte, 1))
	must(t, err)
	return cmd.Process.Pid
}

func TestUses(t *testing.T) {
	testenv.Root(t)
	for want, statement := range map[string]string{
		"/sub/file open":                 "fd = os.open('sub/file', os.O_RDONLY); os.chdir('/')",
		"/sub/file mapped":               "fd = os.open('sub/file', os.O_RDONLY); ctypes.CDLL(None).mmap(None, 1, 1, 1, fd, None); os.close(fd); os.chdir('/')",
		"/sub as its working directory":  "os.chdir('sub')",
		"/data as its working directory": "",
	} {
		top := t.TempDir()
		write(t, top+"/data/sub/file", "1")
		g := guard(t, top+"/data")
		g.InPlace = true
		pid := user(t, g.Path, statement)
		uses, err := g.Uses()
		must(t, err)
		if o := g.Conflict(uses, nil); o == nil || !strings.HasSuffix(o.Detail, want) || g.Conflict(uses, []int{pid}) != nil {
			t.Errorf("got %v, want %q", o, want)
		}
		s := Swap{Path: []byte(g.Path), Staged: ".pagurus-x", Approved: time.Now().UnixNano()}
		must(t, os.Rename(g.Path, top+"/"+s.trash()))
		if s.Rescue() == nil {
			t.Errorf("%s: the old content was not rescued", want)
		}
		_, err = os.Stat(top + "/data.replaced-x/sub/file")
		must(t, err)
	}
}
