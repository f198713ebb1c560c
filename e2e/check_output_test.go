package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestCheckOutput verifies grouping and filtering against the engine's real messages.
func TestCheckOutput(t *testing.T) {
	need(t, "python3")
	ctx := limit(t, testenv.Timeout)
	p := start(ctx, t, "host-a", "python3", "-c", `
import ctypes, mmap, signal, socket
listener = socket.create_server(("127.0.0.1", 0))
libc = ctypes.CDLL(None)
for _ in range(6): # a ring with a registered personality, and one that is only mapped
    libc.syscall(427, libc.syscall(425, 4, ctypes.create_string_buffer(120)), 9, None, 0)
    ring = libc.syscall(425, 4, ctypes.create_string_buffer(120))
    libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_SHARED, ring, ctypes.c_long(0))
    libc.close(ring)
print("ready", flush=True)
signal.pause()`, "$ASK")
	args := []string{"check", fmt.Sprint(p.PID), "--from", "host-a", "--to", "host-b"}
	var c migrate.Check
	if code, stderr, err := bed.Run(ctx, &c, args...); err != nil || code != 2 || len(c.Blockers) < 12 || len(c.Warnings) == 0 {
		t.Fatalf("exit code %d, %v, blockers %v, warnings %v: %s", code, err, c.Blockers, c.Warnings, stderr)
	}
	brief, _ := bed.Command(ctx, args...).CombinedOutput() // exit code 2
	t.Logf("\n%s", brief)
	if strings.Count(string(brief), "anon_inode:[io_uring]") != 1 || strings.Contains(string(brief), "warning: recreated") {
		t.Error("want one io_uring line and no informational warnings")
	}
	all, _ := bed.Command(ctx, append(args, "--all")...).CombinedOutput()
	for _, f := range append(c.Blockers, c.Warnings...) {
		if !strings.Contains(string(all), f.String()) {
			t.Errorf("--all omits %v", f)
		}
	}
}
