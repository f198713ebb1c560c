package file

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
)

// makeFiles makes directories (dir/), links (link->to), pipes (pipe|) and files.
func makeFiles(t *testing.T, top string, names ...string) {
	t.Helper()
	for _, name := range names {
		path := filepath.Join(top, name)
		link, to, isLink := strings.Cut(path, "->")
		var err error
		switch {
		case strings.HasSuffix(name, "/"):
			err = os.Mkdir(path, 0o755)
		case isLink:
			err = os.Symlink(to, link)
		case strings.HasSuffix(name, "|"):
			err = unix.Mkfifo(strings.TrimSuffix(path, "|"), 0o600)
		default:
			err = os.WriteFile(path, []byte(name), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// asked is a destination that lacks all that is below a directory.
func asked(d *kind.TreeDump, top string) (questions *int) {
	questions = new(int)
	d.CarryFiles = true
	d.Ask = func(n *image.Needs) (lacks []bool, err error) {
		*questions++
		for i := range n.Files {
			lacks = append(lacks, strings.HasPrefix(n.Files[i].Path, top+"/"))
		}
		return lacks, nil
	}
	return questions
}

// Preflight says what does not go along with a directory, and which cannot.
func TestAddListed(t *testing.T) {
	top := t.TempDir()
	makeFiles(t, top, "app/", "app/file", "app/link->file", "app/pipe|", "app/old (deleted)", "app/inner/", "file", "way->app")
	if err := os.Link(filepath.Join(top, "file"), filepath.Join(top, "app/hard")); err != nil {
		t.Fatal(err)
	}
	for dir, want := range map[string]struct {
		code    migrate.Code
		says    string
		warning []string
	}{
		"app":       {warning: []string{"app/hard"}},
		"none":      {code: migrate.CodeFileGone, says: "none"},
		"file":      {code: migrate.CodeFileGone, says: "file"},
		"way":       {code: migrate.CodeFileGone, says: "symbolic link"},
		"way/inner": {code: migrate.CodeFileGone, says: "symbolic link"},
	} {
		d := kind.NewTreeDump(image.Host{}, kind.Readers{}, kind.NewDigests())
		d.Directories = []string{filepath.Join(top, dir)}
		var m image.Image
		if err := AddListed(d, &m, "", func(int) bool { return true }); err != nil {
			t.Fatal(dir, err)
		}
		kindtest.OnlyBlocker(t, d.Blockers, want.code, want.says)
		if strings.HasPrefix(dir, "way") && !strings.Contains(d.Blockers[0].Hint, "/app") {
			t.Errorf("%s: the hint is %q", dir, d.Blockers[0].Hint)
		}
		if len(d.Warnings) != len(want.warning) || want.code == "" && m.Trees[0].Files != 6 {
			t.Errorf("%s: %v, %v", dir, m.Trees, d.Warnings)
		}
		for _, path := range want.warning {
			if !slices.ContainsFunc(d.Warnings, func(f migrate.Finding) bool { return strings.HasSuffix(f.Detail, path) }) {
				t.Errorf("%s: nothing is said of %s: %v", dir, path, d.Warnings)
			}
		}
	}
}

// What a mount has disarmed is not armed at the destination.
func TestDisarm(t *testing.T) {
	const dir = "/dev/shm"
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil || fs.Flags&unix.MS_NOSUID == 0 {
		t.Skipf("%s is not mounted with nosuid", dir)
	}
	file, err := os.CreateTemp(dir, "pagurus-*")
	if err != nil {
		t.Fatal(err)
	}
	defer os.Remove(file.Name())
	defer file.Close()
	if err := unix.Fchmod(int(file.Fd()), 0o6755); err != nil {
		t.Fatal(err)
	}
	d := kind.NewTreeDump(image.Host{}, kind.Readers{}, kind.NewDigests())
	t.Cleanup(func() { _ = d.Close() })
	asked(d, dir)
	var st unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &st); err != nil {
		t.Fatal(err)
	}
	if _, ok, err := Crossing(d, file.Name(), file.Name(), &st, false, false); !ok || err != nil {
		t.Fatal(ok, err)
	}
	if o := Objects(d)[0]; o.Mode != 0o755 || !o.Written { // nor are the times of files in memory trusted
		t.Errorf("it has the mode %o, and is written to: %v", o.Mode, o.Written)
	}
}
