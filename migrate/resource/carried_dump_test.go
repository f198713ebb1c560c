package resource

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate"
	"github.com/pagurus-project/pagurus/migrate/image"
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
func asked(d *TreeDump, top string) (questions *int) {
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

// What is in a directory that goes along becomes known with one question, also while the tree stands still.
func TestFindListed(t *testing.T) {
	top := t.TempDir()
	makeFiles(t, top, "app/", "app/deep/", "app/deep/one", "app/two", "app/link->deep", "app/pipe|", "secret", "app/swapped")
	d := NewTreeDump(image.Host{}, Readers{}, NewDigests())
	t.Cleanup(func() { _ = d.Close() })
	d.Directories, d.frozen = []string{filepath.Join(top, "app")}, true
	questions := asked(d, top)
	if err := d.beginLook([]int{os.Getpid()}); err != nil {
		t.Fatal(err)
	}
	// Whose directory it is has a file there lead to one that he may not read.
	swapped := filepath.Join(top, "app/swapped")
	if err := os.Remove(swapped); err != nil {
		t.Fatal(err)
	}
	makeFiles(t, top, "app/swapped->../secret")
	if err := d.findListed(); err != nil {
		t.Fatal(err)
	}
	var files []string
	for _, o := range d.Objects() {
		content, err := os.ReadFile(descriptorPath(int(o.File.Fd())))
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, fmt.Sprintf("%s=%s", strings.TrimPrefix(o.Carried.Paths[0], top+"/"), content))
	}
	slices.Sort(files)
	if want := []string{"app/deep/one=app/deep/one", "app/two=app/two"}; !slices.Equal(files, want) || *questions != 1 {
		t.Errorf("with %d questions %q go along instead of %q", *questions, files, want)
	}
	s, err := d.surroundings()
	if err != nil {
		t.Fatal(err)
	}
	var around []string
	for _, dir := range s.Directories {
		if below, ok := strings.CutPrefix(dir.Path, top+"/"); ok {
			around = append(around, below)
		}
	}
	if want := []string{"app", "app/deep"}; !slices.Equal(around, want) || s.Directories[0].Path != "/" || len(s.Links) != 1 || s.Links[0].To != "deep" {
		t.Errorf("around them are %q, links %v", around, s.Links)
	}
}

// Preflight says what does not go along with a directory, and which cannot.
func TestAddListed(t *testing.T) {
	top := t.TempDir()
	makeFiles(t, top, "app/", "app/file", "app/link->file", "app/pipe|", "app/old (deleted)", "app/inner/", "file", "way->app", "many/")
	for i := range maxListed + 1 {
		if err := os.Link(filepath.Join(top, "file"), fmt.Sprintf("%s/many/%d", top, i)); err != nil {
			t.Fatal(err)
		}
	}
	for dir, want := range map[string]struct {
		code    migrate.Code
		says    string
		warning []string
	}{
		"app":       {warning: []string{"app/old (deleted)", "app/pipe"}},
		"none":      {code: migrate.CodeFileGone, says: "none"},
		"file":      {code: migrate.CodeFileGone, says: "file"},
		"way":       {code: migrate.CodeFileGone, says: "symbolic link"},
		"way/inner": {code: migrate.CodeFileGone, says: "symbolic link"},
		"many":      {code: migrate.CodeCarried, says: fmt.Sprint(maxListed)},
	} {
		d := NewTreeDump(image.Host{}, Readers{}, NewDigests())
		d.Directories = []string{filepath.Join(top, dir)}
		var m image.Image
		if err := d.AddListed(&m); err != nil {
			t.Fatal(dir, err)
		}
		onlyBlocker(t, d.Blockers, want.code, want.says)
		if strings.HasPrefix(dir, "way") && !strings.Contains(d.Blockers[0].Hint, "/app") {
			t.Errorf("%s: the hint is %q", dir, d.Blockers[0].Hint)
		}
		if len(d.Warnings) != len(want.warning) || want.code == "" && len(m.Files) != 4 {
			t.Errorf("%s: %d files, %v", dir, len(m.Files), d.Warnings)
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
	d := NewTreeDump(image.Host{}, Readers{}, NewDigests())
	t.Cleanup(func() { _ = d.Close() })
	asked(d, dir)
	var st unix.Stat_t
	if err := unix.Fstat(int(file.Fd()), &st); err != nil {
		t.Fatal(err)
	}
	if _, ok, err := d.crossing(file.Name(), file.Name(), &st, false, false); !ok || err != nil {
		t.Fatal(ok, err)
	}
	if o := d.Objects()[0]; o.Mode != 0o755 || !o.Written { // nor are the times of files in memory trusted
		t.Errorf("it has the mode %o, and is written to: %v", o.Mode, o.Written)
	}
}
