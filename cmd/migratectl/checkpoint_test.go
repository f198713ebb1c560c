package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/coordinator/clustertest"
	"github.com/pagurus-project/pagurus/coordinator/clustertest/agenttest"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/trust"
)

// Files go by way of any coordinator, by TLS; processes and agents are not real.
func TestCheckpoint(t *testing.T) {
	c := clustertest.Start(t, 1)
	c.World.AddProcess("host-a", 42)
	files := c.CA.Files(t, trust.RoleOperator, "op")
	viewer := c.CA.Files(t, trust.RoleViewer, "eve")
	env := func(f trust.Files) []string {
		return []string{
			fmt.Sprintf("MIGRATE_SERVER=127.0.0.1:%d", c.Config("one").HTTPPort),
			"MIGRATE_CA=" + f.CA, "MIGRATE_CERT=" + f.Cert, "MIGRATE_KEY=" + f.Key,
		}
	}
	migratectl := func(want int, args ...string) (stdout, stderr string) {
		t.Helper()
		code, stdout, stderr := runWith(t, env(files), args...)
		if code != want {
			t.Fatalf("migratectl %s: exit code %d, want %d\n%s%s", strings.Join(args, " "), code, want, stdout, stderr)
		}
		return stdout, stderr
	}
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, []byte("an older one"), 0o644); err != nil {
		t.Fatal(err)
	}

	// Until there is a new one, an older one stays.
	_, problem := migratectl(exitRefused, "checkpoint", "43", "--from", "host-a", "--out", file)
	if !strings.Contains(problem, "refused: no-such-process: there is no process 43") {
		t.Errorf("refused: %q", problem)
	}
	_, problem = migratectl(exitUsage, "checkpoint", "42", "--from", "host-z", "--out", file)
	if !strings.Contains(problem, "host-z") {
		t.Errorf("of an unknown host: %q", problem)
	}
	if code, _, problem := runWith(t, env(viewer), "checkpoint", "42", "--from", "host-a", "--out", file); code != exitRefused || !strings.Contains(problem, "permission denied: viewers have read-only access") {
		t.Errorf("for a viewer: exit code %d, %q", code, problem)
	}
	mustHold := func(content string) {
		t.Helper()
		got, err := os.ReadFile(file)
		if err != nil || string(got) != content {
			t.Errorf("the file has %d bytes, %v", len(got), err)
		}
		if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
			t.Errorf("beside it there are %v, %v", left, err)
		}
	}
	mustHold("an older one")

	out, progress := migratectl(exitDone, "checkpoint", "42", "--from", "host-a", "--out", file)
	if !strings.Contains(progress, " to "+file+"\n") {
		t.Errorf("the progress output does not name the file: %q", progress)
	}
	if !strings.HasPrefix(out, "Saved 42 (program) on host-a to "+file) || !strings.HasSuffix(out, "it was frozen for 3.0 ms and is still running.\n") {
		t.Errorf("it says %q", out)
	}
	info, err := os.Stat(file)
	if err != nil || info.Mode() != 0o600 || info.Size() < agenttest.PagesBytes {
		t.Errorf("the file: %v, %v", info, err)
	}
	c.World.MustRunOnlyOn("host-a", 42)
	out, _ = migratectl(exitDone, "checkpoint", "42", "--from", "host-a", "--out", file, "--stop", "--json")
	if r := decode[migrate.Report](t, out); r.State != migrate.StateDone || r.To != file {
		t.Errorf("it says %+v", r)
	}

	out, problem = migratectl(exitDone, "restore", file, "--host", "host-a")
	if out != "42\n" || !strings.Contains(problem, "Restored 42 (program) on host-a") {
		t.Errorf("it says %q and %q", out, problem)
	}
	c.World.MustRunOnlyOn("host-a", 42)
	// The reason arrives though the file is still on its way.
	out, problem = migratectl(exitRefused, "restore", file, "--host", "host-b", "--json")
	if r := decode[migrate.Report](t, out); r.State != migrate.StateRefused || !strings.Contains(problem, "refused: cpu-features: it is from host-a") {
		t.Errorf("it says %+v and %q", r, problem)
	}

	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, content[:len(content)-1], 0o600); err != nil {
		t.Fatal(err)
	}
	out, problem = migratectl(exitRefused, "restore", file, "--host", "host-a", "--json")
	if r := decode[migrate.Report](t, out); len(r.Blockers) != 1 || r.Blockers[0].Code != migrate.CodeUnreadable || !strings.Contains(problem, "the file is truncated") {
		t.Errorf("it says %+v and %q", r, problem)
	}
	migratectl(exitUsage, "restore", filepath.Join(dir, "none"), "--host", "host-a")
	if _, problem := migratectl(exitUsage, "checkpoint", "42", "--from", "host-a", "--out", dir); !strings.Contains(problem, "not a regular file") {
		t.Errorf("onto a directory: %q", problem)
	}
}
