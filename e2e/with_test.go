package e2e

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// startPeer starts a test's second program on host-a. The first one's cleanup checks the hosts.
func startPeer(ctx context.Context, t *testing.T, args ...string) *testbed.Process {
	t.Helper()
	p, err := bed.Start(ctx, "host-a", args...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), testenv.Timeout)
		defer cancel()
		if err := p.End(ctx, unix.SIGKILL); err != nil {
			t.Error(err)
		}
	})
	return p
}

func startPeers(ctx context.Context, t *testing.T, client string) (_, server *testbed.Process) {
	t.Helper()
	need(t, "python3")
	server = start(ctx, t, "host-a", "python3", script(t, "kinds/peers.py"), "$ASK", "server")
	return startPeer(ctx, t, "python3", script(t, "kinds/peers.py"), "$ASK", client), server
}

// followWith runs the command that the blockers of a process print, which must migrate its peer too.
func followWith(ctx context.Context, t *testing.T, p, peer *testbed.Process, to string) {
	t.Helper()
	r, err := bed.Move(ctx, p, to)
	if err != nil || r.Code != 2 || len(r.Blockers) == 0 {
		t.Fatalf("exit code %d, %v: %s", r.Code, err, r.Stderr)
	}
	want := fmt.Sprintf("move %d --with %d --from %s --to %s", p.PID, peer.PID, p.Host, to)
	for _, b := range r.Blockers {
		if command := regexp.MustCompile("`migratectl (.*)`").FindStringSubmatch(b.Hint); command == nil || command[1] != want {
			t.Fatalf("the hint lacks %q: %v", want, b)
		}
	}
	mustPrint(ctx, t, want, 0)
	p.Host, peer.Host = to, to
	alone(t, p)
	alone(t, peer)
}

// TestWith migrates two trees with the connections between them.
func TestWith(t *testing.T) {
	ctx := limit(t, 3*time.Minute)
	client, server := startPeers(ctx, t, "client")
	for _, to := range testenv.Size([]string{"host-b"}, []string{"host-b", "host-c", "host-a"}) {
		followWith(ctx, t, client, server, to)
		content(ctx, t, client)
		content(ctx, t, server)
	}
}

// TestWithCgroups migrates trees from different cgroups and sessions, after a rehearsal that must leave each in its own.
func TestWithCgroups(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, 3*time.Minute)
	const group = "/sys/fs/cgroup/peer"
	t.Cleanup(func() { on(context.WithoutCancel(ctx), t, "host-a", "rmdir", group) })
	on(ctx, t, "host-a", "mkdir", group)
	// The shell stays behind and keeps the server's session ID in use.
	shell := startAround(ctx, t, "sh", "-c", `python3 "$1" "$PWD/middle" server & exec sleep 1000`, "$ASK", script(t, "kinds/peers.py"))
	server := shell.Process
	client := startPeer(ctx, t, "python3", script(t, "kinds/peers.py"), "$ASK", "client")
	on(ctx, t, "host-a", "sh", "-c", fmt.Sprintf("echo %d >%s/cgroup.procs", server.PID, group))
	groups := func() string {
		return on(ctx, t, "host-a", "cat", fmt.Sprintf("/proc/%d/cgroup", client.PID), fmt.Sprintf("/proc/%d/cgroup", server.PID))
	}
	with, before := []string{"--with", fmt.Sprint(server.PID)}, groups()
	moved(ctx, t, client, "host-b", append(with, "--rehearse")...)
	if err := testbed.Await(ctx, "both to be in their cgroups", func() (bool, error) { return groups() == before, nil }); err != nil {
		t.Fatal(err)
	}
	content(ctx, t, client)

	mustPrint(ctx, t, fmt.Sprintf("move %d --with %d --from host-a --to host-b", server.PID, shell.whole.PID), 2, "is an ancestor of")
	mustPrint(ctx, t, fmt.Sprintf("move %d --with 4000000 --from host-a --to host-b", client.PID), 2, "process 4000000 does not exist")

	moved(ctx, t, client, "host-b", with...)
	server.Host = "host-b"
	alone(t, server)
	content(ctx, t, client)
	if got := on(ctx, t, "host-b", "ps", "-o", "sid=", "-p", fmt.Sprint(server.PID)); got != fmt.Sprint(server.PID) {
		t.Errorf("the server is in session %s, want its own", got)
	}
}

// TestLocalPeersClosed checks that --accept closes the connections to a process that stays, and names them.
func TestLocalPeersClosed(t *testing.T) {
	ctx := limit(t, 3*time.Minute)
	client, server := startPeers(ctx, t, "orphan")
	r := moved(ctx, t, client, "host-b", "--accept", "descriptor,outside-end")
	for _, name := range []string{"127.0.0.1:7411", "@pagurus-peers"} {
		named := 0
		for _, w := range r.Warnings {
			if w.Code != migrate.CodeRecreated && strings.Contains(w.Detail, name) && strings.Contains(w.Detail, fmt.Sprint(server.PID)) && strings.Contains(w.Detail, "will be closed") {
				named++
			}
		}
		if named != 1 {
			t.Errorf("%d warnings name %s: %v", named, name, r.Warnings)
		}
	}
	content(ctx, t, client)
	// The server takes one connection at a time, so it has seen the end of the old ones.
	content(ctx, t, startPeer(ctx, t, "python3", script(t, "kinds/peers.py"), "$ASK", "client"))
}
