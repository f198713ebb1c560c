package e2e

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
)

// startDatabase starts a database on host-a in a directory that the other hosts do not see.
func startDatabase(ctx context.Context, t *testing.T, journal string) (p *testbed.Process, top string) {
	t.Helper()
	need(t, "python3")
	top = localDirectory(ctx, t, journal)
	return start(ctx, t, "host-a", "python3", script(t, "database.py"), "$ASK", top+"/db", journal), top
}

// localDirectory creates a directory that only host-a has. It is removed from all hosts after the test.
func localDirectory(ctx context.Context, t *testing.T, suffix string) string {
	t.Helper()
	top := "/srv/local/" + filepath.Base(t.TempDir()) + suffix
	for _, h := range bed.Lab.Hosts() {
		root, err := h.Root()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(filepath.Join(root, top)) })
	}
	on(ctx, t, "host-a", "mkdir", "-m", "750", top)
	return top
}

// files lists what is in the directories of a host that are its own.
func files(ctx context.Context, t *testing.T, name string) []string {
	t.Helper()
	return strings.Fields(on(ctx, t, name, "sh", "-c", "find /srv/local | sort"))
}

// TestCarryDatabase: a database that is written to all the time goes there and back with its files.
func TestCarryDatabase(t *testing.T) {
	ctx := limit(t, 3*time.Minute)
	p, top := startDatabase(ctx, t, "wal")
	refused := func(code migrate.Code, hint string, flags ...string) {
		t.Helper()
		to := map[string]string{"host-a": "host-b", "host-b": "host-a"}[p.Host]
		before := files(ctx, t, to)
		r, err := bed.Move(ctx, p, to, flags...)
		if err != nil || r.Code != 2 || !slices.ContainsFunc(r.Blockers, func(b migrate.Finding) bool {
			return b.Code == code && strings.Contains(b.Detail, top+"/db") && strings.Contains(b.Hint, hint)
		}) {
			t.Fatalf("%v, exit code %d, blockers %v", err, r.Code, r.Blockers)
		}
		if diff := cmp.Diff(before, files(ctx, t, to)); diff != "" {
			t.Errorf("on %s: %s", to, diff)
		}
	}
	refused(migrate.CodeFileMissing, "--carry-files")
	for range trips {
		for _, to := range []string{"host-b", "host-a"} {
			moved(ctx, t, p, to, "--carry-files")
			content(ctx, t, p)
			if there := files(ctx, t, to); slices.ContainsFunc(there, func(name string) bool { return strings.Contains(name, "pagurus") }) {
				t.Errorf("on %s there is %v", to, there)
			}
		}
	}
	on(ctx, t, "host-b", "sh", "-c", "echo modified >> "+top+"/db")
	refused(migrate.CodeFileNotShared, "--carry-files=overwrite", "--carry-files", "--allow-degraded")
	moved(ctx, t, p, "host-b", "--carry-files=overwrite")
	content(ctx, t, p)
}

// TestCarryDirectory: the database goes with all that lies beside it, and home again with what has changed meanwhile.
func TestCarryDirectory(t *testing.T) {
	testenv.Long(t)
	ctx := limit(t, 2*time.Minute)
	p, top := startDatabase(ctx, t, "wal")
	in := func(host, command string) string {
		t.Helper()
		return on(ctx, t, host, "sh", "-ec", "cd "+top+"; "+command)
	}
	const list = `find static -printf '%p %m %U %s %T@ %l\n' | sort; cat static/deep/*`
	in("host-a", "mkdir -m 711 -p static/deep static/empty; echo first > static/deep/page; echo second > static/deep/other; ln -s deep/page static/link; chown 12 static/link")
	before, there := in("host-a", list), files(ctx, t, "host-b")
	r, err := bed.Move(ctx, p, "host-b", "--carry-directory", top+"/none")
	if err != nil || r.Code != 2 || len(r.Blockers) == 0 || r.Blockers[0].Code != migrate.CodeFileGone {
		t.Errorf("with a directory that is not there: %v, exit code %d, blockers %v", err, r.Code, r.Blockers)
	}
	moved(ctx, t, p, "host-b", "--carry-directory", top, "--rehearse")
	if diff := cmp.Diff(there, files(ctx, t, "host-b")); diff != "" {
		t.Errorf("a rehearsal has left on host-b: %s", diff)
	}
	moved(ctx, t, p, "host-b", "--carry-directory", top)
	content(ctx, t, p)
	if diff := cmp.Diff(before, in("host-b", list)); diff != "" {
		t.Errorf("on host-b: %s", diff)
	}

	in("host-b", "echo changed > static/deep/page; ln -sfn deep/other static/link; rm static/deep/other; mkdir static/new")
	in("host-a", "echo edited > static/deep/page; ln -sfn deep static/link")
	r, err = bed.Move(ctx, p, "host-a", "--carry-directory", top)
	for _, name := range []string{"/static/deep/page", "/static/link"} {
		if err != nil || r.Code != 2 || !slices.ContainsFunc(r.Blockers, func(b migrate.Finding) bool {
			return b.Code == migrate.CodeFileDiffers && strings.Contains(b.Detail, top+name) && strings.Contains(b.Hint, "--carry-files=overwrite")
		}) {
			t.Errorf("%s is another one there: %v, exit code %d, blockers %v", name, err, r.Code, r.Blockers)
		}
	}
	moved(ctx, t, p, "host-a", "--carry-files=overwrite", "--carry-directory", top)
	content(ctx, t, p)
	if is := in("host-a", "cat static/deep/*; readlink static/link; ls static"); is != "changed\ndeep/other\ndeep\nempty\nlink\nnew" {
		t.Errorf("on host-a there is %q", is)
	}
}

// What an agent that is killed has made of files that come along is removed by the next one, or goes to its place.
func TestCarryKilled(t *testing.T) {
	testenv.Long(t)
	for point, becomes := range map[string]migrate.State{"built": migrate.StateAborted, "committing": migrate.StateDone} {
		t.Run(point, func(t *testing.T) {
			ctx := limit(t, 90*time.Second)
			p, top := startDatabase(ctx, t, "wal")
			before := files(ctx, t, "host-b")
			f := &fault{t: t, ctx: ctx, process: p}
			f.holdAt("host-b", point)
			f.begin("--carry-files", "--allow-degraded")
			f.await("the migration to be held", f.isHeld)
			if there := files(ctx, t, "host-b"); len(there) <= len(before) || slices.Contains(there, top+"/db") {
				t.Errorf("before the decision there are %v on host-b", there)
			}
			if _, err := os.Stat(filepath.Join(f.root("host-b"), "run/pagurus/data", f.id+".json")); err != nil {
				t.Errorf("they are not written down for the next boot: %v", err)
			}
			f.await("the agent to be back", f.kill(destination))
			r := settled(ctx, t, f.id)
			if r.State != becomes {
				t.Errorf("the migration is %s (%s)%s", r.State, r.Reason, bed.Logs("host-a", "host-b"))
			}
			if r.State == migrate.StateDone {
				p.Host = "host-b"
				before = append(before, top, top+"/db", top+"/db-shm", top+"/db-wal")
				slices.Sort(before)
			}
			alone(t, p)
			content(ctx, t, p)
			if diff := cmp.Diff(before, files(ctx, t, "host-b")); diff != "" {
				t.Errorf("on host-b: %s", diff)
			}
		})
	}
}

// TestCarryPipes: named pipes that the destination lacks are made there.
func TestCarryPipes(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, time.Minute)
	const pipes = " /srv/local/both /srv/local/alone /srv/local/left"
	on(ctx, t, "host-b", "sh", "-c", "rm -f"+pipes)
	on(ctx, t, "host-a", "sh", "-c", "rm -f"+pipes+" && mkfifo -m 662"+pipes+" && chown 12:34"+pipes)
	p := start(ctx, t, "host-a", "python3", script(t, "kinds.py"), "$ASK", "fifo")
	for _, to := range []string{"host-b", "host-a"} {
		moved(ctx, t, p, to, "--carry-files")
		content(ctx, t, p)
	}
	if got := on(ctx, t, "host-b", "stat", "-c", "%F %a %u %g", "/srv/local/left"); got != "fifo 662 12 34" {
		t.Errorf("there it is %q", got)
	}
}

// TestSharedMemory: what a tree alone has in /dev/shm goes along without being asked for, and is not left behind. What another
// process has, too, does not.
func TestSharedMemory(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	ctx := limit(t, time.Minute)
	const path = "/dev/shm/common"
	has := func(name string) string {
		return on(ctx, t, name, "sh", "-c", "ls -A /dev/shm; cat "+path+" 2>&- || true")
	}
	before := has("host-b")
	const program = "import mmap, time; f = open('" + path + "', 'w+'); print('content', file=f, flush=True); m = mmap.mmap(f.fileno(), 0); print('ready', flush=True); time.sleep(1000)"
	p := start(ctx, t, "host-a", "python3", "-c", program, "$ASK")
	there := has("host-a")
	t.Run("with another", func(t *testing.T) {
		start(ctx, t, "host-a", "python3", "-c", program, "$ASK")
		refused(ctx, t, p, "host-b", migrate.CodeFileMissing)
	})
	t.Run("of another user", func(t *testing.T) {
		on(ctx, t, "host-a", "chown", "33", path)
		defer on(ctx, t, "host-a", "chown", "0", path)
		refused(ctx, t, p, "host-b", migrate.CodeFileMissing)
	})
	t.Run("opened meanwhile", func(t *testing.T) {
		f := &fault{t: t, ctx: ctx, process: p}
		f.holdAt("host-a", "copying")
		f.begin("--bandwidth", "20Mbit") // slow enough to tell of its progress
		f.await("the migration to be held", f.isHeld)
		other := on(ctx, t, "host-a", "sh", "-c", "exec 3<"+path+"; sleep 1000 >&- 2>&- & echo $!")
		defer on(ctx, t, "host-a", "sh", "-c", "kill "+other+"; while [ -e /proc/"+other+"/fd/3 ]; do :; done")
		f.letGo()
		if r := settled(ctx, t, f.id); r.State != migrate.StateAborted || !strings.Contains(r.Reason, "has opened the shared memory") {
			t.Errorf("it is %s: %s", r.State, r.Reason)
		}
	})
	moved(ctx, t, p, "host-b", "--rehearse")
	if a, b := has("host-a"), has("host-b"); a != there || b != before {
		t.Errorf("after a rehearsal the hosts have %q and %q", a, b)
	}
	moved(ctx, t, p, "host-b")
	if a, b := has("host-a"), has("host-b"); strings.Contains(a, "common") || !strings.HasSuffix(b, "content") {
		t.Errorf("after the move the hosts have %q and %q", a, b)
	}
	on(ctx, t, "host-b", "rm", path)
}
