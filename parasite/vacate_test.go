package parasite_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/parasite"
)

// TestVacate empties a program with threads, which is still its parent's child then, and ends as it is told.
func TestVacate(t *testing.T) {
	python := testenv.Tool(t, "python3")
	const program = "import os, signal, threading\n" +
		"ended = os.fork()\n" +
		"if ended == 0: os._exit(0)\n" +
		"os.waitid(os.P_PID, ended, os.WEXITED | os.WNOWAIT)\n" +
		"if os.fork() == 0:\n" +
		"  while True: signal.pause()\n" +
		"for _ in range(3): threading.Thread(target=signal.pause, daemon=True).start()\n" +
		"signal.signal(signal.SIGTERM, signal.SIG_IGN)\n" +
		"signal.signal(signal.SIGALRM, lambda *_: None)\n" +
		"signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)\n" +
		"print(os.getpid(), flush=True)\n" +
		"while True: signal.pause()"
	for name, end := range map[string]struct {
		status unix.WaitStatus
		want   string
	}{
		"exits":     {status: 5 << 8, want: "5\n"},
		"is killed": {status: unix.WaitStatus(unix.SIGUSR1), want: fmt.Sprintln(128 + int(unix.SIGUSR1))},
	} {
		t.Run(name, func(t *testing.T) {
			tracer := newTracer(t)
			// Its parent is not the tracer.
			c := exec.Command("sh", "-c", `"$@"; echo $? >&2`, "sh", python, "-c", program)
			var said strings.Builder
			c.Stderr = &said
			out, err := c.StdoutPipe()
			if err == nil {
				err = c.Start()
			}
			if err != nil {
				t.Fatal(err)
			}
			var pid int
			if _, err := fmt.Fscanln(out, &pid); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = unix.Kill(pid, unix.SIGKILL) }) // in vain, unless it has failed
			seize := func() *parasite.Process {
				p, err := tracer.Seize(pid)
				if err != nil {
					t.Fatal(err)
				}
				stopAll(t, p)
				return p
			}
			p := seize()
			if err := p.DieWithTracer(); err != nil {
				t.Fatal(err)
			}
			if err := p.Vacate(t.Context(), "stands-in"); err != nil {
				t.Fatal(err)
			}
			detach(t, p)
			if cwd, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); err != nil || cwd != "/" {
				t.Errorf("it is in %s, %v", cwd, err)
			}
			mustForget(t, pid)
			if fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid)); err != nil || len(fds) != 2 {
				t.Errorf("it has the descriptors %v, %v", fds, err)
			}
			for _, signal := range []unix.Signal{unix.SIGTERM, unix.SIGCONT, unix.SIGWINCH} { // of which one ends others, and two are nothing to them
				if err := unix.Kill(pid, signal); err != nil {
					t.Fatal(err)
				}
				if told := signalTo(t, pid); told != int(signal) {
					t.Errorf("it tells of %d instead of %d", told, signal)
				}
			}
			status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
			if err != nil || !strings.Contains(string(status), "Threads:\t1\n") || !strings.HasPrefix(string(status), "Name:\tstands-in\n") {
				t.Errorf("%v: %s", err, status)
			}
			if line, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); err != nil || !strings.Contains(string(line), program) {
				t.Errorf("its command line is %q, %v", line, err)
			}
			if err := errors.Join(seize().End(t.Context(), end.status), c.Wait()); err != nil {
				t.Error(err)
			}
			if !strings.HasSuffix(said.String(), end.want) {
				t.Errorf("its parent hears %q", said.String())
			}
		})
	}
}

// mustForget checks that nothing is left of the children of a vacated process that end, but of one that runs yet.
func mustForget(t *testing.T, pid int) {
	t.Helper()
	children := func() []string {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", pid, pid))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Fields(string(text))
	}
	left := children()
	if len(left) != 1 {
		t.Fatalf("it has the children %v", left)
	}
	child, err := strconv.Atoi(left[0])
	if err == nil {
		err = unix.Kill(child, unix.SIGKILL)
	}
	if err != nil {
		t.Fatal(err)
	}
	for len(children()) > 0 {
		<-time.After(time.Millisecond)
	}
}

// signalTo is the next signal that a vacated process tells of.
func signalTo(t *testing.T, pid int) int {
	t.Helper()
	process, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(process)
	fd, err := unix.PidfdGetfd(process, parasite.Signals, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	var info parasite.SigInfo
	if n, err := unix.Read(fd, info[:]); err != nil || n != len(info) {
		t.Fatalf("%d bytes, %v", n, err)
	}
	return info.Signal()
}
