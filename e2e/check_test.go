package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pagurus-project/pagurus/migrate"
)

// TestCheckObjects: check lists all that a tree consists of, and what either host has found is said of the thing that it is about.
func TestCheckObjects(t *testing.T) {
	need(t, "python3")
	ctx := limit(t, time.Minute)
	p := start(ctx, t, "host-a", "python3", "-c", `
import ctypes, os, socket, threading
libc = ctypes.CDLL(None)
watches = libc.inotify_init()
libc.inotify_add_watch(watches, b"/tmp", 2)
for number, fd in {
    10: socket.create_server(("127.0.0.1", 7391)).detach(), 11: (ring := libc.syscall(425, 4, ctypes.create_string_buffer(120)), libc.syscall(427, ring, 9, None, 0))[0], 12: watches,
    13: os.open(b"/srv/local/here-\xff", os.O_CREAT), 14: os.open("/proc/meminfo", os.O_RDONLY),
    15: os.open(b"/srv/local/here-\xff", os.O_RDONLY),
}.items():
    os.dup2(fd, number)
threading.Thread(target=threading.Event().wait).start()
print("ready", flush=True)`, "$ASK")
	args := []string{"check", fmt.Sprint(p.PID), "--from", "host-a", "--to", "host-b"}
	var c migrate.Check
	if code, stderr, err := bed.Run(ctx, &c, args...); err != nil || code != 2 {
		t.Fatal(code, stderr, err)
	}
	for _, want := range []struct {
		fd         int
		class      migrate.Class
		kind, name string
	}{
		{0, migrate.ClassMoved, "thread", "python3"},
		{0, migrate.ClassMoved, "mapping", "/libc.so"},
		{10, migrate.ClassMoved, "tcp", "127.0.0.1:7391"},
		{11, migrate.ClassBlocker, "other", "io_uring"},
		{12, migrate.ClassDegraded, "inotify", "inotify"},
		{13, migrate.ClassBlocker, "regular", "/srv/local/here-"},
		{14, migrate.ClassDegraded, "kernel", "/proc/meminfo"},
		{15, migrate.ClassBlocker, "regular", "/srv/local/here-"},
	} {
		if !slices.ContainsFunc(c.Objects, func(o migrate.Object) bool {
			return o.PID == p.PID && (o.FD == nil && want.fd == 0 || o.FD != nil && *o.FD == want.fd) && o.Class == want.class && o.Kind == want.kind &&
				strings.Contains(o.Name, want.name) && (o.Why == "") == (o.Class == migrate.ClassMoved) && (o.Hint != "" || o.Class != migrate.ClassBlocker)
		}) {
			t.Errorf("no %+v", want)
		}
	}
	table, _ := bed.Command(ctx, append(args, "--all")...).CombinedOutput() // with exit code 2
	if !strings.Contains(string(table), "127.0.0.1:7391") {
		t.Error("--all does not list the listener")
	}
	t.Logf("\n%s", table)
}
