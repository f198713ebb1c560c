package e2e

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pagurus-project/pagurus/e2e/testbed"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/lab"
	"github.com/pagurus-project/pagurus/migrate"
)

// A localData is a directory that each host has for itself.
type localData struct {
	t   *testing.T
	ctx context.Context
	dir string
}

// newLocalData creates the directory on host-a and runs a script in it.
func newLocalData(t *testing.T, setup string) *localData {
	t.Helper()
	d := &localData{t, limit(t, 3*testenv.Timeout), "/srv/local/" + strings.ToLower(rand.Text()[:8])}
	t.Cleanup(func() {
		for _, name := range []string{"host-a", "host-b", "host-c"} {
			on(context.WithoutCancel(d.ctx), t, name, "sh", "-c", "umount -l $0 2>&-; rm -rf $0", d.dir)
		}
	})
	d.sh("host-a", setup)
	return d
}

// sh runs a script in the directory, which it creates if necessary.
func (d *localData) sh(host, script string) string {
	d.t.Helper()
	return on(d.ctx, d.t, host, "sh", "-ec", "mkdir -p $0; cd $0; "+script, d.dir)
}

// sleeper starts an idle process on host-a after a script in which $0 is the directory.
func (d *localData) sleeper(script string) *testbed.Process {
	d.t.Helper()
	return start(d.ctx, d.t, "host-a", "sh", "-ec", script+`; exec "$1" -c 'import time; print("ready", flush=True); time.sleep(1000)' "$2" $args`, d.dir, testenv.Tool(d.t, "python3"), "$ASK")
}

func (d *localData) carry(p *testbed.Process, to string, flags ...string) migrate.Report {
	d.t.Helper()
	return moved(d.ctx, d.t, p, to, append(flags, "--carry-directory", d.dir)...)
}

// fails expects a move to end in a state, with a text in its output.
func (d *localData) fails(p *testbed.Process, to string, state migrate.State, text string, flags ...string) testbed.Result {
	d.t.Helper()
	r, err := bed.Move(d.ctx, p, to, flags...)
	if err != nil || r.State != state || !strings.Contains(r.Stderr, text) {
		d.t.Fatalf("got %s, %v; want %s with %q:\n%s", r.State, err, state, text, r.Stderr)
	}
	return r
}

// follow expects a plain move to be refused, and repeats it with the flags of the command that it prints.
func (d *localData) follow(p *testbed.Process, to string) migrate.Report {
	d.t.Helper()
	r := d.fails(p, to, migrate.StateRefused, "\n  migratectl ")
	_, command, _ := strings.Cut(r.Stderr, "\n  migratectl ")
	words := strings.Fields(command)
	flags := words[slices.Index(words, "--carry-directory"):]
	if !slices.Equal(flags, []string{"--carry-directory", d.dir}) {
		d.t.Errorf("the suggested command is %s", command)
	}
	return moved(d.ctx, d.t, p, to, flags...)
}

func (d *localData) listing(host string) string {
	d.t.Helper()
	return d.sh(host, `find . -mindepth 1 -printf '%p %y %m %U %n %T@ %l\n' | sort; find . -type f | sort | xargs -r cksum`)
}

func (d *localData) mustHave(host, listing string) {
	d.t.Helper()
	d.await("staging files to be removed", func() bool { return !strings.Contains(d.sh(host, "ls -A . .."), ".pagurus-") })
	if diff := cmp.Diff(listing, d.listing(host)); diff != "" {
		d.t.Errorf("on %s: %s", host, diff)
	}
}

func (d *localData) await(what string, done func() bool) {
	d.t.Helper()
	if err := testbed.Await(d.ctx, what, func() (bool, error) { return done(), nil }); err != nil {
		d.t.Fatal(err)
	}
}

func warnsOf(r migrate.Report, text string) bool {
	return slices.ContainsFunc(r.Warnings, func(f migrate.Finding) bool { return strings.Contains(f.Detail, text) })
}

func TestStorageReturnTrip(t *testing.T) {
	const megabytes = 32
	d := newLocalData(t, fmt.Sprintf("mkdir sub; echo 1 >sub/dropped; echo 2 >kept; ln kept sub/link; mkfifo pipe; head -c %dM /dev/urandom >data", megabytes))
	p := d.sleeper("cd $0; exec 3<>data")
	d.fails(p, "host-b", migrate.StateRefused, d.dir+"/kept", "--carry-files")
	if r := d.follow(p, "host-b"); !warnsOf(r, "inode numbers change") || warnsOf(r, "only the files") || warnsOf(r, "stay behind") {
		t.Errorf("warnings: %v", r.Warnings)
	}
	d.mustHave("host-b", d.listing("host-a"))
	d.sh("host-b", "rm sub/dropped; echo 3 >new; echo changed 1<>data")
	if r := moved(d.ctx, t, p, "host-a"); r.Bytes > megabytes<<20/2 || !warnsOf(r, "carried again") {
		t.Errorf("the return trip sent %d bytes, with the warnings %v", r.Bytes, r.Warnings)
	}
	d.mustHave("host-a", d.listing("host-b"))
}

func TestStorageProgress(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "head -c 64M /dev/urandom >large; echo small >small")
	f := &fault{t: t, ctx: d.ctx, process: d.sleeper("cd $0")}
	f.begin("--bandwidth", "1Mbit", "--carry-directory", d.dir)
	f.await("progress of the files", func() bool {
		p := f.report().Progress
		return p != nil && p.Files == 2 && p.FileBytes == 64<<20+4096
	})
	_ = bed.Command(d.ctx, "cancel", f.id).Run() // the state shows its effect
	if r := settled(d.ctx, t, f.id); r.State != migrate.StateAborted {
		t.Errorf("the migration is %s", r.State)
	}
	d.mustHave("host-b", "")
}

// Nothing but an unchanged stale copy is deleted or replaced without being asked for.
func TestStorageConflicts(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "echo same >same; echo ours >file")
	p := d.sleeper("cd $0")
	d.sh("host-b", "echo same >same; echo precious >extra")
	d.fails(p, "host-b", migrate.StateRefused, d.dir+"/extra", "--carry-directory", d.dir, "--carry-files=overwrite")
	d.sh("host-b", "rm extra")
	d.carry(p, "host-b")
	d.forget(p, "host-a")
	d.fails(p, "host-a", migrate.StateRefused, "outdated copy")
	d.sh("host-a", "cp -p file time; echo edit 1<>file; touch -r time file; rm time")
	before := d.listing("host-a")
	d.fails(p, "host-a", migrate.StateRefused, d.dir+"/file", "--carry-directory", d.dir)
	d.carry(p, "host-a", "--carry-files=overwrite", "--rehearse")
	d.mustHave("host-a", before)
	d.carry(p, "host-a", "--carry-files=overwrite")
	d.mustHave("host-a", d.listing("host-b"))

	r := d.disturb(p, func() { d.sh("host-b", "echo late >late") })
	if r.State != migrate.StateAborted || !strings.Contains(r.Reason, d.dir+"/late") || d.sh("host-b", "cat late") != "late" {
		t.Errorf("with a file created during the migration: %s: %s", r.State, r.Reason)
	}
}

// disturb calls a function during the pre-copy of a migration from host-a to host-b.
func (d *localData) disturb(p *testbed.Process, meanwhile func()) migrate.Report {
	d.sh("host-a", "head -c 4M /dev/urandom >slow")
	f := &fault{t: d.t, ctx: d.ctx, process: p}
	f.holdAt("host-a", "copying")
	f.begin("--bandwidth", "20Mbit", "--carry-directory", d.dir)
	f.await("the migration to be held", f.isHeld)
	meanwhile()
	f.letGo()
	return settled(d.ctx, d.t, f.id)
}

// The directory is a small file system of its own on the destination.
func TestStorageFullDisk(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "echo same >same; head -c 20M /dev/zero >large")
	p := d.sleeper("cd $0; exec 3<>same")
	d.sh("host-b", "mount -t tmpfs -o size=16m tmpfs $0; echo old >$0/large")
	d.fails(p, "host-b", migrate.StateRefused, "MiB are free", "--carry-directory", d.dir, "--carry-files=overwrite")
	d.sh("host-a", "echo old >large")
	var source string
	destination := d.listing("host-b")
	r := d.disturb(p, func() {
		d.sh("host-a", "head -c 20M /dev/zero >grown")
		source = d.listing("host-a")
	})
	if r.State != migrate.StateAborted || !strings.Contains(r.Reason, "no space left") {
		t.Errorf("%s: %s", r.State, r.Reason)
	}
	d.mustHave("host-a", source)
	d.mustHave("host-b", destination)
	d.sh("host-a", "rm grown")
	d.carry(p, "host-b")
	d.mustHave("host-b", d.listing("host-a"))
	if got, want := d.sh("host-b", fmt.Sprintf("readlink /proc/%d/cwd /proc/%[1]d/fd/3", p.PID)), d.dir+"\n"+d.dir+"/same"; got != want {
		t.Errorf("the process has %q", got)
	}
}

func TestStorageLoneLog(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "echo first >app.log")
	p := d.sleeper("exec 3>>$0/app.log")
	moved(d.ctx, t, p, "host-b")
	d.sh("host-b", fmt.Sprintf("echo second >>/proc/%d/fd/3", p.PID))
	moved(d.ctx, t, p, "host-a")
	if got := d.sh("host-a", "cat app.log"); got != "first\nsecond" {
		t.Errorf("the log has %q", got)
	}
	d.sh("host-b", "echo another program >>app.log")
	d.fails(p, "host-b", migrate.StateRefused, d.dir+"/app.log")
}

func TestStorageCommandLine(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "true")
	p := d.sleeper("args=--output=$0/segment%d.ts")
	if r := moved(d.ctx, t, p, "host-b", "--rehearse"); !warnsOf(r, "command line names "+d.dir) {
		t.Errorf("warnings: %v", r.Warnings)
	}
	if r := d.carry(p, "host-b"); warnsOf(r, "command line") {
		t.Errorf("warnings: %v", r.Warnings)
	}
}

func TestStoragePolicy(t *testing.T) {
	testenv.Long(t)
	anotherLab(t.Context(), t)
	d := newLocalData(t, "echo closed >closed; echo open >open")
	p := d.sleeper("exec 3<>$0/open; args=stateful")
	for _, args := range [][]string{
		{"policy", "set", "data", "--command", "stateful", "--carry-directory", d.dir},
		{"drain", "host-c"},
		{"drain", "host-a"},
	} {
		if out, err := bed.Command(d.ctx, args...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
	p.Host = "host-b"
	d.mustHave("host-b", d.listing("host-a"))
}

func TestStorageManyFiles(t *testing.T) {
	testenv.Long(t)
	d := newLocalData(t, "for n in $(seq 251); do mkdir $n; (cd $n; seq 999 | xargs touch); done")
	p := d.sleeper("cd $0")
	d.fails(p, "host-b", migrate.StateRefused, "more than 250000 files", "--carry-directory", d.dir)
	d.sh("host-a", "rm -r 251")
	d.carry(p, "host-b")
	if got := d.sh("host-b", "find . -mindepth 1 | wc -l"); got != "250000" {
		t.Errorf("%s files arrived", got)
	}
}

func TestStorageRandomOperations(t *testing.T) {
	testenv.Long(t)
	need(t, "python3")
	for _, medium := range []string{"memory", "disk"} {
		t.Run(medium, func(t *testing.T) {
			if medium == "disk" {
				anotherLabWith(t.Context(), t, lab.Options{Bin: bed.Bin, Disk: t.TempDir()})
			}
			for seed := range 3 {
				t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { randomFileOperations(t, seed) })
			}
		})
	}
}

func randomFileOperations(t *testing.T, seed int) {
	d, reference := newLocalData(t, "true"), t.TempDir()
	p := start(d.ctx, t, "host-a", "python3", script(t, "file_operations.py"), "$ASK", d.dir, reference, fmt.Sprint(seed))
	for _, to := range []string{"host-b", "host-c", "host-a"} {
		d.carry(p, to)
	}
	if err := os.WriteFile(reference+".stop", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	d.await("the comparison", func() bool { return strings.Contains(p.Output(), "result:") || !p.Alive() })
	if !strings.Contains(p.Output(), "result: equal") {
		t.Error(p.Output())
	}
}

// host-a and host-b mount the same directory by FUSE, host-c a look-alike. Only the process's user has access.
func TestStorageSharedByEffect(t *testing.T) {
	testenv.Long(t)
	need(t, "/usr/bin/python3") // with python3-fusepy
	traces, err := bed.Traces()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // the FUSE servers exit some time after the unmount, and the next test must not see them
		ctx, cancel := context.WithTimeout(context.Background(), testenv.Timeout)
		defer cancel()
		nothingLeft(ctx, t, traces)
	})
	d, server := newLocalData(t, "true"), t.TempDir()
	d.sh("host-a", "cd "+server+"; chmod 755 . ..; umask 077; mkdir one two; touch one/data two/data one/other; chown -R 1234 one two")
	for name, export := range map[string]string{"host-a": "one", "host-b": "one", "host-c": "two"} {
		d.sh(name, fmt.Sprintf("/usr/bin/python3 %s %s/%s $0", script(t, "remote_fs.py"), server, export))
	}
	const program = `import itertools, os, sys, time
os.setuid(1234); os.chdir(sys.argv[1])
data = open("data", "a", buffering=1)
print("ready", flush=True)
for n in itertools.count(): data.write("%d\n" % n); time.sleep(0.005)`
	p := start(d.ctx, t, "host-a", "/usr/bin/python3", "-c", program, d.dir, "$ASK")
	other, err := os.Open(filepath.Join(server, "one/data")) // as another user of the shared file
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	lines := func() []string {
		data, _ := os.ReadFile(fmt.Sprint("/proc/self/fd/", other.Fd()))
		return strings.Fields(string(data[:strings.LastIndexByte(string(data), '\n')+1]))
	}
	d.fails(p, "host-c", migrate.StateAborted, "do not share")
	moved(d.ctx, t, p, "host-b")
	moved(d.ctx, t, p, "host-a", "--carry-files=overwrite")
	before := len(lines())
	d.await("more output in the same file", func() bool { return len(lines()) > before })
	for n, line := range lines() {
		if line != fmt.Sprint(n) {
			t.Fatalf("line %d is %q", n, line)
		}
	}
	if left, _ := filepath.Glob(server + "/*/.pagurus-*"); len(left) > 0 {
		t.Errorf("probes remain: %v", left)
	}
}

func TestStorageSetAside(t *testing.T) {
	d := newLocalData(t, "mkdir sub; echo source | tee sub/closed >open")
	d.sh("host-b", "mkdir sub; echo own | tee sub/closed sub/other >open")
	p := d.sleeper("exec 3<>$0/open")
	r := moved(d.ctx, t, p, "host-b", "--carry-directory", d.dir+"/sub", "--set-aside", "--allow-degraded")
	if got := d.sh("host-b", "cat open sub/* open.old-pagurus-"+r.ID+" sub.old-pagurus-"+r.ID+"/* | xargs"); got != "source source own own own" {
		t.Errorf("the destination has %q", got)
	}
}
