package worker

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/agent/internal/engine/local"
	"github.com/pagurus-project/pagurus/internal/procfs"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// These tests are the experiment behind "Sandboxes with several members" in agent/DESIGN.md.

// startMember runs a script with a tmpfs of its own at dir, and then sleeps. socket becomes its descriptor 3.
func startMember(t *testing.T, dir, script string, socket *os.File) int {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script+"; echo; exec sleep 1000 >/dev/null", dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if cmd.ExtraFiles = []*os.File{socket}; dir != "" {
		cmd.SysProcAttr.Unshareflags, cmd.Args[2] = unix.CLONE_NEWNS, "mount -t tmpfs tmpfs $0; "+cmd.Args[2]
	}
	out, err := cmd.StdoutPipe()
	if err := errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	if said, err := io.ReadAll(out); err != nil || len(said) == 0 {
		t.Fatalf("the member has not started: %v", err)
	}
	return cmd.Process.Pid
}

// One engine per member cannot migrate a connection between members. One engine for both can.
func TestMembersNeedOneEngine(t *testing.T) {
	testenv.Root(t)
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	var pids []int
	for _, fd := range fds {
		end := os.NewFile(uintptr(fd), "socket")
		pids = append(pids, startMember(t, "", "true", end))
		end.Close()
	}
	host, err := source.New(t.Context(), source.HostConfig{})
	if err != nil {
		testenv.Unsupported(t, err)
	}
	defer host.Close()
	for _, with := range [][]int{nil, pids[1:]} {
		in, err := local.Source{Host: host}.Inspect(t.Context(), engine.SourceConfig{
			Migration: fmt.Sprint("members-", pids[0]), PID: pids[0], Options: migrate.Options{With: with}.WithDefaults(), Save: func(json.RawMessage) error { return nil },
		})
		if refused := slices.ContainsFunc(in.Blockers, func(f migrate.Finding) bool { return strings.Contains(f.Detail, "descriptor 3 ") }); err != nil || refused != (with == nil) {
			t.Errorf("with %v: %v, %v", with, in.Blockers, err)
		}
	}
}

// One engine reaches the files of each member through a descriptor of its root. A path prefix is not enough.
func TestMemberPathsResolveAgainstItsRoot(t *testing.T) {
	testenv.Root(t)
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/file", []byte("host\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"first", "second"} {
		member := procfs.Process{PID: startMember(t, dir, "echo "+name+" >$0/file; ln -s $0/file $0/link; exec 4<$0/file", nil)}
		if link, err := member.Link("fd/4"); err != nil || link != dir+"/file" {
			t.Errorf("%s: /proc shows %q, %v", name, link, err)
		}
		if text, err := os.ReadFile(member.Path("root") + dir + "/link"); err != nil || string(text) != "host\n" {
			t.Errorf("%s: an absolute link below the prefix leads to %q, %v", name, text, err)
		}
		root, err := os.OpenFile(member.Path("root"), unix.O_PATH, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer root.Close()
		fd, err := unix.Openat2(int(root.Fd()), dir+"/link", &unix.OpenHow{Flags: unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
		if err != nil {
			t.Fatal(err)
		}
		file := os.NewFile(uintptr(fd), "file")
		defer file.Close()
		if text, err := io.ReadAll(file); err != nil || string(text) != name+"\n" {
			t.Errorf("%s: the link resolves in its root to %q, %v", name, text, err)
		}
	}
}
