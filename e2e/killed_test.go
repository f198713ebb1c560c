package e2e

// In these tests it is not a daemon that is killed, but a copy of the process that stands still.

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// TestShellKilled: the destination attests that it never ran, and the process goes on at the source with its connections.
func TestShellKilled(t *testing.T) {
	for pids, point := range map[string]string{"host": "arriving", "private": "committing"} {
		t.Run(pids, func(t *testing.T) {
			f := newFault(t, "host-b", point)
			f.begin("--pids", pids)
			mustServe(t, f.clients, func() {
				f.await("the migration to be held", f.isHeld)
				f.killCopy("host-b")
				f.letGo()
				f.judge([]migrate.State{migrate.StateReverted})
			})
			f.end()
		})
	}
}

// TestShellKilledLate: once its sockets live, their peers hear of its end. The process goes on at the source all the same.
func TestShellKilledLate(t *testing.T) {
	testenv.Long(t)
	for _, c := range []struct {
		pids  string
		agent bool // is killed, too, as when memory runs out
	}{{"host", false}, {"private", false}, {"host", true}, {"private", true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			f := newFault(t, "host-b", "announced")
			f.begin("--pids", c.pids)
			f.await("the migration to be held", f.isHeld)
			f.killCopy("host-b")
			if c.agent {
				f.await("the agent to be back", f.kill(destination))
			}
			f.letGo()
			f.judge([]migrate.State{migrate.StateReverted})
			if r := f.report(); !strings.Contains(r.Reason, "connections may be broken") || !strings.Contains(r.Reason, f.unix) {
				t.Errorf("the result says %q", r.Reason)
			}
			f.mustHaveNoOrphans("host-b")
			_, _ = f.clients.End(), f.silent.End() // as they are
			f.clients, f.silent = nil, dialAll(f.ctx, t, netip.AddrPortFrom(alongFault.Addr(), 7351), 3)
			f.end()
		})
	}
}

// TestShellKilledShared: on a file system that the hosts share, the path of its unix socket leads to the process again, and goes along later.
func TestShellKilledShared(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	const program = `import socket, sys
s = socket.socket(socket.AF_UNIX)
s.bind(sys.argv[1]), s.listen()
print("ready", flush=True)
while True:
    with s.accept()[0] as c: c.send(socket.gethostname().encode())`
	for _, dies := range []bool{false, true} {
		t.Run(fmt.Sprint("the agent, too: ", dies), func(t *testing.T) {
			ctx, dir := limit(t, 90*time.Second), t.TempDir()
			f := &fault{t: t, ctx: ctx, process: start(ctx, t, "host-a", "python3", "-c", program, filepath.Join(dir, "s"), "$ASK")}
			mustEnd := func(state migrate.State, on string) {
				t.Helper()
				r := settled(ctx, t, f.id)
				if r.State != state {
					t.Fatalf("the migration is %s (%s)", r.State, r.Reason)
				}
				if state == migrate.StateDone {
					f.process.Arrived(r)
				}
				conn, err := net.Dial("unix", filepath.Join(dir, "s"))
				if err != nil {
					t.Fatalf("%s: %v", state, err)
				}
				defer conn.Close()
				defer context.AfterFunc(ctx, func() { conn.Close() })()
				if said, err := io.ReadAll(conn); err != nil || string(said) != on {
					t.Errorf("%s: it says %q, %v", state, said, err)
				}
				if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
					t.Errorf("%s: there are %v, %v", state, left, err)
				}
			}
			f.holdAt("host-b", "announced")
			f.begin()
			f.await("the migration to be held", f.isHeld)
			f.killCopy("host-b")
			if dies {
				f.await("the agent to be back", f.kill(destination))
			}
			f.letGo()
			mustEnd(migrate.StateReverted, "host-a")
			f.begin()
			mustEnd(migrate.StateDone, "host-b")
		})
	}
}

// TestShellKilledInPart: no tree runs at the destination without one of its processes, for the source has all of them.
func TestShellKilledInPart(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for _, dies := range []bool{false, true} {
		t.Run(fmt.Sprint("the agent, too: ", dies), func(t *testing.T) {
			ctx := limit(t, 90*time.Second)
			p := start(ctx, t, "host-a", "python3", "-c", "import os, time; os.fork() and print('ready', flush=True); time.sleep(1000)", "$ASK")
			f := &fault{t: t, ctx: ctx, process: p}
			f.holdAt("host-b", "committing")
			f.begin()
			f.await("the migration to be held", f.isHeld)
			f.killCopy("host-b")
			if dies {
				f.await("the agent to be back", f.kill(destination))
			}
			f.letGo()
			if r := settled(ctx, t, f.id); r.State != migrate.StateReverted {
				t.Errorf("the migration is %s (%s)", r.State, r.Reason)
			}
			if here, there := f.copiesOn("host-a"), f.copiesOn("host-b"); len(here) != 2 || len(there) != 0 || f.frozen() {
				t.Errorf("there are %+v and %+v", here, there)
			}
		})
	}
}

// TestFrozenCopyKilled: after its promise the process is the destination's, with its connections.
func TestFrozenCopyKilled(t *testing.T) {
	testenv.Long(t)
	for point, held := range map[string]string{"promised": "host-a", "committing": "host-b", "disposing": "host-a"} {
		t.Run(point, func(t *testing.T) {
			f := newFault(t, held, point)
			f.begin()
			mustServe(t, f.clients, func() {
				f.await("the migration to be held", f.isHeld)
				f.killCopy("host-a")
				f.letGo()
				f.judge([]migrate.State{migrate.StateDone})
			})
			f.end()
		})
	}
}

// mustHaveNoOrphans: closed connections at the service address would be in the way of the next move.
func (f *fault) mustHaveNoOrphans(name string) {
	f.t.Helper()
	address := alongFault.Addr().As4()
	closed := regexp.MustCompile(fmt.Sprintf(`%08X:\w+ \w+:\w+ (04|05|09|0B) `, binary.NativeEndian.Uint32(address[:]))) // FIN_WAIT1 and 2, LAST_ACK, CLOSING
	for _, table := range []string{"tcp", "tcp6"} {
		sockets, err := os.ReadFile(filepath.Join(f.root(name), "proc/1/net", table))
		if left := closed.FindAll(sockets, -1); err != nil || len(left) > 0 {
			f.t.Errorf("%s still has %s, %v", name, left, err)
		}
	}
}

func (f *fault) copiesOn(name string) []testbed.Copy {
	f.t.Helper()
	copies, err := f.process.Copies()
	if err != nil {
		f.t.Fatal(err)
	}
	return slices.DeleteFunc(copies, func(c testbed.Copy) bool { return c.Host != name })
}

// killCopy kills the process of a host's copy that has the highest id, and does not wait for the last of its threads.
func (f *fault) killCopy(name string) {
	f.t.Helper()
	copies := f.copiesOn(name)
	if len(copies) == 0 {
		f.t.Fatalf("there is no copy on %s", name)
	}
	last := slices.MaxFunc(copies, func(a, b testbed.Copy) int { return a.PID - b.PID })
	if err := host(f.t, name).Kill(f.ctx, last.PID, unix.SIGKILL); err != nil {
		f.t.Fatal(err)
	}
	f.await("its end", func() bool { return len(f.copiesOn(name)) < len(copies) })
}
