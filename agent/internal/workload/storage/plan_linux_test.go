package storage

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/agent/internal/engine"
	"github.com/pagurus-project/pagurus/internal/testenv"
	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/source"
)

// A pair is two hosts that have different directories at one path.
type pair struct {
	testing.TB
	dir, theirs string
	request     *Request
}

const uid = 4321

// newPair runs a script in the source's directory and one in the destination's. The unit can write nothing else.
func newPair(tb testing.TB, source, destination string) pair {
	testenv.Root(tb)
	p := pair{TB: tb, dir: tb.TempDir(), theirs: tb.TempDir()}
	p.sh(p.dir, source)
	p.sh(p.theirs, destination)
	unit := &Unit{Label: "unit/app.service", Credentials: Credentials{UIDs: []uint32{uid}, GIDs: []uint32{uid}}, Sandbox: map[string]bool{p.dir: true}, Named: []string{p.dir}}
	p.request = &Request{
		Name: "app", Labels: []string{unit.Label}, Command: "move", Units: []*Unit{unit}, Declarations: tb.TempDir(), AnswersDir: tb.TempDir() + "/storage",
		Link: engine.StorageLink{Ask: p.ask, From: "a", To: "b"}, Open: func() (map[string]bool, error) { return nil, nil },
	}
	return p
}

func (p pair) must(err error) {
	p.Helper()
	if err != nil {
		p.Fatal(err)
	}
}

func (p pair) sh(dir, script string) string {
	p.Helper()
	out, err := exec.CommandContext(p.Context(), "sh", "-ec", "umask 022; cd $0; u=$1; "+script, dir, fmt.Sprint(uid)).CombinedOutput()
	if err != nil {
		p.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// ask answers with the destination's directory. Both paths have the same length, so the encoding stays valid.
func (p pair) ask(ctx context.Context, query []byte) ([]byte, error) {
	return Server{}.Answer(ctx, bytes.ReplaceAll(query, []byte(p.dir), []byte(p.theirs)))
}

func (p pair) plan() Result {
	p.Helper()
	r, err := Make(p.Context(), p.request)
	p.must(err)
	return r
}

func (p pair) want(table string) Result {
	p.Helper()
	r := p.plan()
	var rows []string
	for _, row := range r.Table() {
		rows = append(rows, string(row.Class)+" "+strings.ReplaceAll(row.Path, p.dir, "."))
	}
	if got := strings.Join(rows, ", "); got != table || len(r.Blockers) != strings.Count(table, "undecided") {
		p.Errorf("got %s, want %s\n%+v\n%v", got, table, r.Table(), r.Blockers)
	}
	return r
}

func TestReach(t *testing.T) {
	p := newPair(t, `install -d -o $u a/b/c/owned hidden/owned; chmod 700 hidden; install -d -g $u -m 775 group; mkdir root acl; mkdir -m 1777 public
		for dir in a/b/c/owned hidden/owned group root acl public; do echo data >$dir/file; done
		install -o $u root/file public/mine; install -m 666 root/file root/open`, "")
	acl := []byte{2, 0, 0, 0}
	for _, tag := range []byte{1, 2, 4, 0x10, 0x20} { // the owner, a user, the group, the mask, the others
		acl = binary.LittleEndian.AppendUint32(append(acl, tag, 0, 7-tag>>4&2, 0), uid)
	}
	p.must(unix.Setxattr(p.dir+"/acl", "system.posix_acl_access", acl, 0))
	p.want("undecided ./a/b/c/owned, undecided ./acl, undecided ./group, undecided ./public/mine, undecided ./root/open")
	u := p.request.Units[0]
	u.Exclusive, u.Sandbox[p.dir+"/acl"], u.OthersPaths = []uint32{uid}, false, map[string]string{p.dir + "/group": "other.service"}
	p.request.Given = Answers{Carry: []string{p.dir + "/root/open"}, Leave: []string{p.dir + "/public"}}
	const table = "carried ./a/b/c/owned, carried ./root/open, stays ./group, stays ./public"
	p.must(p.want(table).Answers.Save(p.request.AnswersDir, u.Label))
	p.request.Given = Answers{}
	p.want(table)
}

func TestDataWithAnotherOwnerOnTheHost(t *testing.T) {
	p := newPair(t, "mkdir -m 700 state mapped other; echo data | tee state/file mapped/file other/file; chown -R 65534 *", "")
	u := p.request.Units[0]
	u.State, u.Granted = map[string]string{p.dir + "/state": "StateDirectory="}, []string{p.dir + "/mapped"}
	p.want("undecided ./mapped, carried ./state")
}

func TestLeavingEverythingKeepsOwnData(t *testing.T) {
	p := newPair(t, "install -d -o $u own; mkdir -m 777 open; touch own/file open/file", "")
	r := p.request
	r.Units[0].Dedicated, r.Units[0].Exclusive, r.Given.Leave = []uint32{uid}, []uint32{uid}, []string{"/"}
	p.want("carried ./own, stays /")
	r.Units, r.Labels, r.Binds = nil, []string{"container/app"}, []Bind{{p.dir + "/own", "/own", true}, {p.dir + "/open", "/open", false}}
	p.want("carried ./own, stays ./open")
}

func TestLinkToCarriedData(t *testing.T) {
	p := newPair(t, "install -d -o $u disk; ln -s disk data; ln -s /etc other", "mkdir data")
	p.request.Units[0].Exclusive = []uint32{uid}
	blockers := p.plan().Blockers
	if len(blockers) != 1 {
		t.Fatal(blockers)
	}
	p.sh(p.theirs, strings.ReplaceAll(strings.Split(blockers[0].Hint, "`")[1], p.dir, p.theirs))
	p.want("carried ./disk")
}

const sameFiles = "mkdir -p d/sub d-e; echo same | tee d/file d/sub/file d-e/file; ln -s file d/link; touch -d @1 d/file; "

// manyFiles fills more than one listBatch. Links are much faster to create than files.
const manyFiles = `cd d/sub; perl -e 'link "file", $_ or die for 1..10100'; `

func TestEqual(t *testing.T) {
	for _, c := range []struct{ source, destination, class string }{
		{"", "touch d/file", "equal"},
		{"echo a >d/app.log; mkfifo d/pipe; mkdir .git; touch .git/index", "echo b >d/app.log.1; mkdir d/empty", "equal"},
		{"echo sane >d/file; touch -d @1 d/file", "", "undecided"},
		{"echo a >d/000003.log", "", "undecided"},
		{"ln -sf sub d/link", "", "undecided"},
		{"rm d/sub/file", "", "undecided"},
		{"mkdir d/empty", "", "undecided"},
		{`touch "$(printf 'd/\377')"`, "", "undecided"},
		{manyFiles, manyFiles, "equal"},
		{manyFiles + "echo a >9999x", manyFiles + "echo b >9999x", "undecided"},
	} {
		t.Run("", func(t *testing.T) {
			p := newPair(t, sameFiles+c.source, sameFiles+c.destination)
			t.Log(c)
			p.request.Units[0].Privileged = true
			for _, b := range p.want(c.class + " .").Blockers {
				if want := fmt.Sprintf("to carry it, run `move --carry-directory %s --set-aside --from a --to b`; if it stays, run `move --leave-directory %[1]s --from a --to b`", migrate.ShellQuote(p.dir)); b.Hint != want {
					t.Errorf("the hint is: %s", b.Hint)
				}
			}
		})
	}
}

func TestFailedQueryProvesNothing(t *testing.T) {
	p := newPair(t, sameFiles, sameFiles)
	p.request.Units[0].Privileged = true
	for fail, calls := 1, 1; calls >= fail; fail++ {
		calls = 0
		p.request.Link.Ask = func(ctx context.Context, query []byte) ([]byte, error) {
			if calls++; calls == fail {
				return nil, errors.New("lost")
			}
			return p.ask(ctx, query)
		}
		if r, err := Make(t.Context(), p.request); (err == nil && len(r.Blockers) == 0) != (calls < fail) {
			t.Errorf("query %d of %d has failed: %v, %v", fail, calls, r.Blockers, err)
		}
		calls++
	}
}

func TestWatch(t *testing.T) {
	for change, detected := range map[string]bool{
		"echo a >d/app.log; touch d/tmp public/others; rm d/tmp; echo more >>d/open": false,
		"echo sane >d/file; touch -d @1 d/file":                                      true, "rm d/sub/file": true, "mkdir d/sub/new": true, "mv d gone": true,
		"install -d -o $u public/mine": true, "touch empty/first": true, ": the file is closed": true,
	} {
		for _, early := range []bool{false, true} {
			const setup = sameFiles + "chown $u d; install -d -o $u empty; mkdir -m 1777 public; "
			p := newPair(t, setup+"echo source >d/open", setup)
			open := map[string]bool{p.dir + "/d/open": true}
			p.request.Open = func() (map[string]bool, error) { return open, nil }
			plan := p.want("equal ./d, stays ./empty")
			if early {
				p.sh(p.dir, change)
			}
			w, err := plan.WatchSource(t.Context(), p.request.Open)
			if !early {
				p.sh(p.dir, change)
			}
			if strings.Contains(change, "closed") {
				clear(open)
			}
			if err = errors.Join(err, w.Check(t.Context()), w.Close()); (err != nil) != detected {
				t.Errorf("%s (before the watch: %t): %v", change, early, err)
			}
		}
	}
}

// Closing a descriptor causes no event while another process has a duplicate of it.
func TestWatchRechecksNewOpenFiles(t *testing.T) {
	for _, file := range []string{"d/new", "public/new"} {
		const setup = sameFiles + "chown $u d; mkdir -m 1777 public"
		p, open := newPair(t, setup, setup), make(map[string]bool)
		w, err := p.want("equal ./d").WatchSource(t.Context(), func() (map[string]bool, error) { return open, nil })
		p.must(err)
		p.sh(p.dir, "install -o $u d/file "+file)
		open[p.dir+"/"+file] = true
		p.must(w.Check(t.Context()))
		clear(open)
		if w.Check(t.Context()) == nil {
			t.Errorf("%s would stay behind", file)
		}
		p.must(w.Close())
	}
}

func TestLeavingMissingPathWarns(t *testing.T) {
	p := newPair(t, "mkdir cache", "")
	p.request.Given.Leave = []string{p.dir + "/cache", p.dir + "/missing"}
	if warnings := p.plan().Warnings; len(warnings) != 1 || !strings.Contains(warnings[0].Detail, "missing") {
		t.Errorf("the warnings are %v", warnings)
	}
}

func TestBinds(t *testing.T) {
	const files = "mkdir -p project/data conf busy; echo same | tee project/compose.yaml conf/file busy/file single; "
	p := newPair(t, files+"echo new >project/data/file", files+"echo own >single")
	r := p.request
	r.Units, r.Labels, r.Neighbours = nil, []string{"container/app"}, map[string]string{p.dir + "/busy": "another uses it"}
	r.Project = &Project{Dir: p.dir + "/project", Files: []string{p.dir + "/project/compose.yaml"}}
	r.Binds = []Bind{{p.dir + "/project/data", "/data", true}, {p.dir + "/conf", "/conf", false}, {p.dir + "/busy", "/busy", true}, {p.dir + "/single", "/single", true}, {"/etc/hosts", "/hosts", true}}
	conflicts := p.want("carried ./project/data, carried ./single, equal ./busy, equal ./conf, equal ./project, equal ./project/compose.yaml, stays /etc/hosts").Conflicts()
	if len(conflicts) != 1 || !strings.Contains(conflicts[0].Detail, "single differs") {
		t.Errorf("the conflicts are %v", conflicts)
	}
	p.sh(p.dir, "touch project/new conf/new busy/new")
	p.want("undecided ./busy, undecided ./conf, carried ./project, carried ./single, stays /etc/hosts")
	r.Records, r.Options.SetAside = t.TempDir(), true
	p.must(source.RecordStale(r.Records, p.dir+"/project/data", time.Now().Add(time.Hour)))
	if blockers := p.plan().Blockers; !strings.Contains(fmt.Sprint(blockers), "data/file is a stale copy") {
		t.Errorf("a stale copy is sent: %v", blockers)
	}
	r.Binds = nil
	p.want("equal ./project/compose.yaml, stays ./project")
	r.Link.Ask = Server{}.Answer
	if carried := p.plan().Of(migrate.DataCarried); len(carried) > 0 {
		t.Errorf("%v is carried onto itself", carried)
	}
}

func TestDeclarations(t *testing.T) {
	p := newPair(t, "install -d -o $u one two; touch one/file two/file", "")
	write := func(text string) { p.must(os.WriteFile(p.request.Declarations+"/app.toml", []byte(text), 0o600)) }
	p.request.Units[0].Cwd = p.dir
	write("\ufeff[[workload]]\r\nmatch = ['unit/app']\r\ncarry = ['./o*/']\r\nleave = ['./two']")
	p.want("carried ./one, stays ./two")
	p.sh(p.dir, "mkdir one/cache; chown $u one/cache")
	write("[[workload]]\nmatch = ['unit/app']\ncarry = ['./one']\nleave = ['./two', './one/cache']")
	p.want("carried ./one/file, stays ./one/cache, stays ./two")
	for _, bad := range []string{"cary = []", "", "match = ['app']", "match = ['unit/[']", "match = ['unit/app']\ncarry = ['data']", "match = 'unit/app'", "match = ['unit/app']\nleave = ['']"} {
		write("[[workload]]\n" + bad)
		if r := p.plan(); len(r.Blockers) != 1 || !strings.Contains(r.Blockers[0].Detail, "app.toml") {
			t.Errorf("%q: %v", bad, r.Blockers)
		}
	}
}

func TestSamplesOfAnEarlierRelease(t *testing.T) {
	p := newPair(t, sameFiles+"echo new >d/new", sameFiles)
	p.request.Link, p.request.Units[0].Privileged = engine.StorageLink{}, true
	samples, err := p.plan().Samples(t.Context())
	if err != nil || len(samples) != 1 {
		t.Fatal(samples, err)
	}
	for dir, want := range map[string]string{p.dir: "", p.theirs: p.dir + "/d/new"} {
		samples[0].HostPath = dir
		if got, err := samples[0].Lacking(); got != want || err != nil {
			t.Errorf("%s lacks %q, %v", dir, got, err)
		}
	}
}

func TestLanding(t *testing.T) {
	for _, c := range []struct {
		only         []string
		commit, keep bool
		want         string
	}{
		{want: "d/a:own d/b:own"},
		{only: []string{"a"}, want: "d/a:own d/b:own"},
		{commit: true, want: "d/a:new"},
		{commit: true, keep: true, want: "d.old-pagurus-m/a:own d.old-pagurus-m/b:own d/a:new"},
		{only: []string{"a"}, commit: true, keep: true, want: "d/a.old-pagurus-m:own d/a:new d/b:own"},
	} {
		p := newPair(t, "mkdir d; echo own | tee d/a d/b", "")
		parents, err1 := directoriesTo(p.dir + "/d")
		l, err2 := NewLanding(&Place{Tree: Tree{Path: p.dir + "/d", Only: c.only}, Parents: parents, Volume: "@0", Own: true}, "m", c.keep)
		p.must(errors.Join(err1, err2, l.Abort(), l.Prepare(nil, []string{"a"}, nil)))
		p.sh(p.dir, "echo new >>d/a")
		decide := map[bool]func() error{true: l.Commit, false: l.Abort}[c.commit]
		p.must(errors.Join(decide(), decide()))
		if got := p.sh(p.dir, "(grep -r .; find -name '.pagurus*') | LC_ALL=C sort | xargs"); got != c.want+"\n" {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

// BenchmarkPlan compares the plan of a million files with find.
func BenchmarkPlan(b *testing.B) {
	p := newPair(b, "for d in $(seq 1000); do mkdir $d; (cd $d; seq 1000 | xargs touch -d @1); done", "")
	p.request.Units[0].Privileged = true
	took := func(f func()) float64 {
		start := time.Now()
		f()
		return time.Since(start).Seconds()
	}
	var plan, names, sizes float64
	for b.Loop() {
		names += took(func() { p.sh(p.dir, "find >/dev/null") })
		sizes += took(func() { p.sh(p.dir, "find -printf %s >/dev/null") })
		plan += took(func() { p.want("undecided .") })
	}
	var usage unix.Rusage
	p.must(unix.Getrusage(unix.RUSAGE_SELF, &usage))
	b.ReportMetric(plan/names, "x-find")
	b.ReportMetric(plan/sizes, "x-find-with-sizes")
	b.ReportMetric(float64(usage.Maxrss>>10), "peak-MiB")
}
