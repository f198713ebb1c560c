package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// squat has another process take a PID of a host, until the function that it returns is called.
func squat(ctx context.Context, t *testing.T, host string, pid int) (leave func()) {
	t.Helper()
	need(t, "python3")
	// clone3(2) with set_tid. To count PIDs from another place would let the
	// host's own threads take the number, or those of its neighbours.
	const program = "import ctypes, struct, sys, time\n" +
		"number = ctypes.c_int(int(sys.argv[1]))\n" +
		"args = struct.pack('11Q', 0, 0, 0, 0, 17, 0, 0, 0, ctypes.addressof(number), 1, 0)\n" + // SIGCHLD
		"if ctypes.CDLL(None).syscall(435, args, len(args)) > 0: print('ready', flush=True)\n" +
		"time.sleep(1000)"
	parent, err := bed.Start(ctx, host, "python3", "-c", program, fmt.Sprint(pid), "$ASK")
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		end(ctx, t, host, parent.PID) // first: it does not wait for its child
		end(ctx, t, host, pid)
	}
}

// TestPrivatePIDs: a process whose PID is taken moves all the same, sees itself in /proc, and is found by the number that was told.
func TestPrivatePIDs(t *testing.T) {
	ctx := limit(t, time.Minute)
	need(t, "python3")
	p := start(ctx, t, "host-a", "python3", script(t, "kinds.py"), "$ASK", "numbers")
	own := p.PID
	defer squat(ctx, t, "host-b", own)()
	refused(ctx, t, p, "host-b", migrate.CodePIDTaken)
	moved(ctx, t, p, "host-b", "--pids", "private", "--rehearse")
	moved(ctx, t, p, "host-b", "--pids", "private")
	content(ctx, t, p)
	if status := on(ctx, t, "host-b", "cat", fmt.Sprintf("/proc/%d/status", p.PID)); !strings.Contains(status, fmt.Sprintf("NSpid:\t%d\t%d\n", p.PID, own)) {
		t.Errorf("it is not %d for its host, and %d for itself:\n%s", p.PID, own, status)
	}
	moved(ctx, t, p, "host-c", "--rehearse")
	content(ctx, t, p)
	if moved(ctx, t, p, "host-c"); p.PID != own {
		t.Errorf("where its PID is free it is %d, and not %d", p.PID, own)
	}
	content(ctx, t, p)
}

// TestPrivateKills: a namespace neither depends on the agent that has made it, nor is left behind by it.
func TestPrivateKills(t *testing.T) {
	testenv.Long(t)
	for point, outcome := range map[string]migrate.State{"built": migrate.StateAborted, "arriving": migrate.StateDone} {
		t.Run(point, func(t *testing.T) {
			f := newFault(t, "host-b", point)
			f.begin("--pids", "private")
			mustServe(t, f.clients, func() {
				f.await("the migration to be held", f.isHeld)
				f.await("the agent to be back", f.kill(destination))
				f.judge([]migrate.State{outcome})
			})
			f.end()
		})
	}
}

// TestPrivateCopies: copies of a checkpoint run beside the original.
func TestPrivateCopies(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, time.Minute)
	k := &keeping{t, ctx, start(ctx, t, "host-a", "sh", "-c", `echo ready; while :; do sleep 1000; done`, "$ASK")}
	file, _ := k.keep()
	for range 2 {
		r := k.restore(file, "host-a", "--pids", "private")
		if r.ToPID == 0 {
			t.Fatalf("no PID is told: %+v", r)
		}
		defer func() {
			if err := host(t, "host-a").Kill(ctx, -r.ToPID, unix.SIGKILL); err != nil {
				t.Error(err)
			}
		}()
	}
	if err := testbed.Await(ctx, "three of it", func() (bool, error) {
		copies, err := k.process.Copies()
		return len(copies) == 3, err
	}); err != nil {
		t.Error(err)
	}
}
