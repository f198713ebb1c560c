package source

import (
	"io"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
)

// startLargeTree starts ten processes. A child exits if its epoll_wait returns, as it would with EINTR.
func startLargeTree(t *testing.T, inLastChild string) int {
	t.Helper()
	cmd := exec.Command(testenv.Tool(t, "python3"), "-c", `
import ctypes, os, select, socket
os.closerange(3, 1024)
libc, shared = ctypes.CDLL(None), [os.pipe(), socket.socketpair()]
for n in range(9):
    if os.fork() == 0:
        if n == 8: `+inLastChild+`
        break
poller, events = select.epoll(), ctypes.create_string_buffer(12)
poller.register(shared[0][0])
os.close(1)
libc.epoll_wait(poller.fileno(), events, 1, -1)
`)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	})
	if _, err := io.ReadAll(out); err != nil {
		t.Fatal(err)
	}
	return cmd.Process.Pid
}

func TestSlicesGiveTheSameInventory(t *testing.T) {
	h := newHost(t)
	m := start(t, h, startLargeTree(t, "os.eventfd(3)"), migrate.Options{})
	defer func() {
		if _, err := m.Resume(t.Context()); err != nil {
			t.Error(err)
		}
	}()
	m.dump.Inspect = true
	if err := m.tree.enclose(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := lifecycle.NoteHolders(m.dump, m.pids(), m.tree.group.Was); err != nil {
		t.Fatal(err)
	}
	whole, err := m.inspectStopped(t.Context())
	if err != nil || m.tree.provenCount != 0 {
		t.Fatalf("without baselines, %d processes are proven: %v", m.tree.provenCount, err)
	}
	sliced, err := m.takeInventory(t.Context())
	if m.tree.provenCount != 10 {
		t.Errorf("%d of 10 processes are proven", m.tree.provenCount)
	}
	if err != nil || sliced == nil || len(whole.Processes) != 10 {
		t.Fatalf("sliced: %v; whole: %v, processes %v, blockers %v", sliced != nil, err, m.pids(), m.dump.Blockers)
	}
	running := cmp.Options{ // the processes may not have reached epoll_wait yet
		cmpopts.IgnoreFields(image.Image{}, "Clocks"), cmpopts.IgnoreFields(image.Memory{}, "Resident", "Mappings", "Marks"),
		cmpopts.IgnoreFields(image.Thread{}, "Registers", "XState", "Call"),
	}
	if diff := cmp.Diff(whole, sliced, running); diff != "" {
		t.Errorf("-whole +sliced:\n%s", diff)
	}
}

func TestBlockerInLargeTreeIsReportedOnce(t *testing.T) {
	h := newHost(t)
	found := inspectWith(t, h, startLargeTree(t, "libc.unshare(0x04000000)  # CLONE_NEWUTS"), migrate.Options{})
	if len(found) != 1 || found[0].Code != migrate.CodeNamespace {
		t.Errorf("the inspection finds %v", found)
	}
}

func TestStrictInPreflightOfLargeTree(t *testing.T) {
	found := inspectWith(t, newHost(t), startLargeTree(t, "pass"), migrate.Options{Strict: true, MaxDowntime: time.Microsecond})
	if len(found) != 1 || found[0].Code != migrate.CodeDowntimeLimit {
		t.Errorf("the inspection finds %v", found)
	}
}
