package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// buildWriter runs a script in testdata/sqlite that makes the program $0.
func buildWriter(t *testing.T, command string) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "writer")
	build := exec.CommandContext(t.Context(), "sh", "-ec", command, program)
	build.Dir = "testdata/sqlite"
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", command, err, out)
	}
	return program
}

func buildCWriter(t *testing.T, libraries string) string {
	t.Helper()
	need(t, "cc")
	return buildWriter(t, "cc -o $0 writer.c -pthread "+libraries)
}

// commitsGoOn waits for more commits of a writer in the working directory, and prints its errors.
const commitsGoOn = `touch commits; n=$(wc -l <commits); until [ -s errors ] || [ $(wc -l <commits) -gt $((n + 20)) ]; do sleep 0.1; done; cat errors`

func TestSQLite(t *testing.T) {
	testenv.Long(t)
	for name, command := range map[string]func(t *testing.T) string{
		"C":         func(t *testing.T) string { return buildCWriter(t, "-lsqlite3") + " $mode" },
		"SQLCipher": func(t *testing.T) string { return buildCWriter(t, "-l:libsqlcipher.so.0") + " $mode secret" },
		"Go":        func(t *testing.T) string { return buildWriter(t, "go build -C go -o $0") + " $mode" },
		"Python": func(t *testing.T) string {
			return testenv.Tool(t, "python3") + " " + script(t, "sqlite/writer.py") + " $mode"
		},
		"Node": func(t *testing.T) string {
			return testenv.Tool(t, "/opt/pagurus-test/bin/node") + " --no-warnings " + script(t, "sqlite/writer.mjs") + " $mode"
		},
		"Java": func(t *testing.T) string {
			return testenv.Tool(t, "java") + " -Xmx64m -XX:-UsePerfData -XX:TieredStopAtLevel=1 -cp /usr/share/java/sqlite-jdbc.jar " + script(t, "sqlite/Writer.java") + " $mode"
		},
	} {
		t.Run(name, func(t *testing.T) {
			command := command(t)
			for _, mode := range []string{"wal", "delete"} {
				t.Run(mode, func(t *testing.T) { migrateWriter(t, "mode="+mode+"; exec "+command) })
			}
		})
	}
}

func migrateWriter(t *testing.T, command string) {
	d := newLocalData(t, "touch errors")
	p := start(d.ctx, t, "host-a", "sh", "-ec", "cd $0; echo ready; "+command+" 2>>errors", d.dir, "$ASK")
	goesOn := func() {
		t.Helper()
		if errors := d.sh(p.Host, commitsGoOn); errors != "" {
			t.Fatalf("on %s: %s", p.Host, errors)
		}
	}
	goesOn()
	for _, flag := range []string{"--rehearse", "--verify", "--mode=hybrid", "--mode=post-copy", "--mode=pre-copy"} {
		r, err := bed.Move(d.ctx, p, opposite(p.Host), "--carry-directory", d.dir, flag)
		if err != nil || r.Code != 0 {
			t.Fatalf("%s: %v: %s", flag, err, r.Stderr)
		}
		if flag != "--rehearse" && !strings.Contains(fmt.Sprint(r.Warnings, r.Reason), "SQLite's record of the device and inode numbers of "+d.dir+"/db") {
			t.Errorf("the report does not name the edit: %v; %s", r.Warnings, r.Reason)
		}
		goesOn()
	}
}

func TestRememberedIdentitiesAreRefused(t *testing.T) {
	testenv.Long(t)
	for name, c := range map[string]struct {
		code, text string
		state      migrate.State
	}{
		"unknown SQLite":    {"f = open('db', 'r+')", "without a build of SQLite", migrate.StateRefused},
		"second descriptor": {"import sqlite3; c = sqlite3.connect('db'); f = open('db', 'r+')", "outside SQLite", migrate.StateAborted},
		"Lucene":            {"import fcntl; f = open('write.lock', 'w'); fcntl.lockf(f, fcntl.LOCK_EX)", "birth time", migrate.StateRefused},
	} {
		t.Run(name, func(t *testing.T) {
			d := newLocalData(t, `python3 -c "import sqlite3; sqlite3.connect('db').execute('create table t(n)')"`)
			p := start(d.ctx, t, "host-a", "env", "-C", d.dir, "python3", "-c", c.code+"; import time; print('ready', flush=True); time.sleep(1000)", "$ASK")
			d.fails(p, "host-b", c.state, c.text, "--carry-directory", d.dir)
			if r, err := bed.Move(d.ctx, p, "host-b", "--carry-directory", d.dir, "--accept", "database"); err != nil || r.Code != 0 || !strings.Contains(fmt.Sprint(r.Warnings, r.Reason), c.text) {
				t.Errorf("with --accept: %v: %s", err, r.Stderr)
			}
		})
	}
}
