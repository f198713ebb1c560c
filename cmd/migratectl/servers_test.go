package main

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/api"
	"github.com/pagurus-project/pagurus/coordinator/clustertest"
)

func TestServers(t *testing.T) {
	c := clustertest.Start(t, 3)
	leader, other := c.Leader(), c.Follower()
	c.AwaitStatus(leader, func(s api.Status) bool {
		return !slices.ContainsFunc(s.Servers, func(s api.Server) bool { return !s.Voter || s.Status != "alive" })
	})
	env := []string{"MIGRATE_SERVER=" + c.Config(leader).HTTPSocket}
	for _, step := range []struct {
		args string
		code int
		says string
	}{
		{"servers", exitDone, `\n` + leader + ` +127\.0\.0\.1:\d+ +alive +leader\n`},
		{"servers", exitDone, `\n` + other + ` +127\.0\.0\.1:\d+ +alive +voter\n`},
		{"servers --json", exitDone, `"leader": "` + leader + `"`},
		{"servers rm nine", exitRefused, `there is no server nine`},
		{"servers rm " + other, exitDone, `^Removed ` + other + ` from the cluster`},
	} {
		mustSay(t, env, step.args, step.code, step.says)
	}
	if _, out, _ := runWith(t, env, "servers"); strings.Count(out, " voter\n") != 1 {
		t.Errorf("without %s there are\n%s", other, out)
	}
}

func TestServersSnapshot(t *testing.T) {
	c := clustertest.Start(t, 1)
	c.World.AddProcess("host-a", 42)
	env := []string{"MIGRATE_SERVER=" + c.Config("one").HTTPSocket}
	unmasked(t)
	const older = "an older one"
	if err := os.WriteFile("older", []byte(older), 0o666); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		args string
		code int
		says string
	}{
		{"servers rm one", exitRefused, `would leave no majority`},
		{"move 42 --from host-a --to host-b", exitDone, `Moved 42`},
		{"label host-a rack=then", exitDone, ``},
		{"servers snapshot new", exitDone, `^Wrote new \(\d`},
		{"label host-a rack=now", exitDone, ``},
		{"servers snapshot older", exitUsage, `file exists`}, // which others may read
		{"servers restore older", exitRefused, `snapshot`},
		{"servers restore none", exitUsage, `no such file`},
		{"hosts --json", exitDone, `"rack": "now"`},
		{"servers restore new", exitDone, `^Restored. Migrations: 1, service addresses: 0`},
		{"hosts --json", exitDone, `"rack": "then"`},
	} {
		mustSay(t, env, step.args, step.code, step.says)
	}
	mustHaveMode(t, "new", 0o600)

	// Neither a download that breaks off nor a disk that takes nothing leaves a trace.
	socket := filepath.Join(t.TempDir(), "api.sock")
	l, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	broken := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "1000")
		_, _ = io.WriteString(w, `{"content": "AAAA`)
	})}}
	broken.Start()
	defer broken.Close()
	for _, file := range []string{"half", "older"} {
		mustSay(t, []string{"MIGRATE_SERVER=" + socket}, "servers snapshot --patience 1ms "+file, exitUsage, `unexpected EOF`)
	}
	full := exec.CommandContext(t.Context(), "sh", "-c", "ulimit -f 0 && exec migratectl servers snapshot full")
	full.Env = append(os.Environ(), env...)
	if out, err := full.CombinedOutput(); err == nil || !strings.Contains(string(out), "file too large") {
		t.Errorf("without room: %v, %s", err, out)
	}
	if left, err := filepath.Glob("*"); !slices.Equal(left, []string{"new", "older"}) {
		t.Errorf("there are %v, %v", left, err)
	}
	if got, err := os.ReadFile("older"); string(got) != older {
		t.Errorf("the older one has %d bytes, %v", len(got), err)
	}
}
