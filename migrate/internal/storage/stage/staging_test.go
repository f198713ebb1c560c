package stage

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/kind"
	"github.com/pagurus-project/pagurus/migrate/internal/kind/kindtest"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/fsmeta"
)

// A stageTest is what a migration makes of files that come along.
type stageTest struct {
	t       *testing.T
	top     string
	plan    Staging
	saved   []byte // the plan, as another agent would find it
	stage   *Stage
	objects []image.Object
	around  image.Surroundings
}

func newStageTest(t *testing.T, over bool) *stageTest {
	s := &stageTest{t: t, top: t.TempDir(), plan: NewStaging("test", over)}
	s.stage = NewStage(&s.plan, &Expected{Directories: []string{s.top}}, func() (err error) {
		s.saved, err = json.Marshal(s.plan)
		return err
	})
	t.Cleanup(func() { _ = s.stage.Close() })
	return s
}

func (s *stageTest) path(name string) string { return filepath.Join(s.top, name) }

// file makes the file of an object with that content.
func (s *stageTest) file(content string, names ...string) *os.File {
	s.t.Helper()
	o := image.Object{
		Kind: image.ObjectCarried, Name: s.path(names[0]), Mode: 0o640, UID: uint32(os.Getuid()), GID: uint32(os.Getgid()),
		Carried: &image.Carried{ATime: 5, MTime: 7},
	}
	file, err := s.stage.Make(len(s.objects), &o)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = file.Close() })
	if _, err := file.WriteString(content); err != nil {
		s.t.Fatal(err)
	}
	if err := FinishCarried(file, &o); err != nil {
		s.t.Fatal(err)
	}
	s.objects = append(s.objects, o)
	s.rename(len(s.objects)-1, names...)
	return file
}

// rename gives an object other names.
func (s *stageTest) rename(number int, names ...string) {
	c := *s.objects[number].Carried
	c.Paths = nil
	for _, name := range names {
		c.Paths = append(c.Paths, s.path(name))
	}
	s.objects[number].Carried = &c
}

// dirs says which directories there are at the source.
func (s *stageTest) dirs(names ...string) {
	s.around.Directories = nil
	for _, name := range names {
		s.around.Directories = append(s.around.Directories, image.Directory{Path: s.path(name), Mode: 0o750, UID: uint32(os.Getuid()), GID: uint32(os.Getgid()), MTime: 9})
	}
}

func (s *stageTest) arrange() {
	s.t.Helper()
	if err := s.stage.Arrange(s.objects, &s.around, true); err != nil {
		s.t.Fatal(err)
	}
}

// takeOver has another agent go on.
func (s *stageTest) takeOver() {
	s.t.Helper()
	s.plan = Staging{}
	if err := json.Unmarshal(s.saved, &s.plan); err != nil {
		s.t.Fatal(err)
	}
}

func (s *stageTest) publish() {
	s.t.Helper()
	if lost := s.plan.Publish(); len(lost) > 0 {
		s.t.Error(lost)
	}
	if err := s.plan.Sync(); err != nil {
		s.t.Error(err)
	}
}

// has compares what there is with what there is to be: files with their content, links with where they lead.
func (s *stageTest) has(want ...string) {
	s.t.Helper()
	var all []string
	err := filepath.WalkDir(s.top, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == s.top {
			return err
		}
		name := strings.TrimPrefix(path, s.top+"/")
		if e.Type().IsRegular() {
			content, err := os.ReadFile(path)
			all = append(all, name+"="+string(content))
			return err
		}
		if to, err := os.Readlink(path); err == nil {
			name += "->" + to
		}
		all = append(all, name)
		return nil
	})
	if err != nil || !slices.Equal(all, want) {
		s.t.Errorf("there is %q, %v instead of %q", all, err, want)
	}
}

func TestStage(t *testing.T) {
	s := newStageTest(t, false)
	s.dirs("", "a", "a/b")
	s.around.Links = []image.Link{{Path: s.path("a/link"), To: "b", MTime: 3}}
	renamed := s.file("renamed", "a/old")
	s.file("linked", "a/one", "a/two")
	removed := s.file("removed", "gone")
	s.arrange()
	s.has(".pagurus-test", ".pagurus-test/.pagurus-test.tree", ".pagurus-test/.pagurus-test.tree/a", ".pagurus-test/.pagurus-test.tree/a/b",
		".pagurus-test/.pagurus-test.tree/a/link->b", ".pagurus-test/.pagurus-test.tree/a/old=renamed", ".pagurus-test/.pagurus-test.tree/a/one=linked",
		".pagurus-test/.pagurus-test.tree/a/two=linked", ".pagurus-test/.pagurus-test.tree/gone=removed")

	// What the program does meanwhile: names go from one to another, directories and links come and go.
	s.rename(0, "a/one")
	s.rename(1, "a/old", "c/two")
	s.rename(2)
	s.dirs("", "a", "c", "c/d")
	s.around.Links = []image.Link{{Path: s.path("a/link"), To: "nowhere", MTime: 3}, {Path: s.path("a/b"), To: "one"}}
	s.arrange()
	at := s.path("c/two")
	fd, err := s.stage.Open(at, unix.O_RDONLY)
	if err != nil || !s.stage.Has(at) || s.stage.Has(s.path("a/two")) {
		t.Fatalf("the second name leads to %d, %v", fd, err)
	}
	second := os.NewFile(uintptr(fd), at)
	defer second.Close()
	for range 2 { // it may be repeated
		s.takeOver()
		s.publish()
		s.has("a", "a/b->one", "a/link->nowhere", "a/old=linked", "a/one=renamed", "c", "c/d", "c/two=linked")
	}
	for file, want := range map[*os.File]string{renamed: "a/one", second: "c/two"} {
		if at, err := os.Readlink(kind.DescriptorPath(int(file.Fd()))); err != nil || at != s.path(want) {
			t.Errorf("who has %s open finds it at %s, %v", want, at, err)
		}
	}
	info, err := os.Stat(s.path("a/one"))
	if err != nil || info.Mode() != 0o640 || info.ModTime().UnixNano() != 7 {
		t.Errorf("it is %v, %v", info, err)
	}
	var st unix.Stat_t
	if err := unix.Fstat(int(removed.Fd()), &st); err != nil || st.Nlink != 0 {
		t.Errorf("what was removed has %d names, %v", st.Nlink, err)
	}
	if info, err := os.Stat(s.path("a")); err != nil || info.Mode().Perm() != 0o750 || info.ModTime().UnixNano() != 9 {
		t.Errorf("the directory is %v, %v", info, err)
	}
}

// What cannot have its name, as the tree has changed while it was looked at, gets it the next time.
func TestStageLooksAgain(t *testing.T) {
	s := newStageTest(t, false)
	s.dirs("")
	s.file("one", "file")
	s.file("two", "file")
	s.file("three", "new/file")
	if err := s.stage.Arrange(s.objects, &s.around, false); err != nil {
		t.Fatal(err)
	}
	if err := s.stage.Arrange(s.objects, &s.around, true); err == nil {
		t.Error("two files have the same name")
	}
	s.rename(0, "other")
	s.dirs("", "new")
	s.arrange()
	s.publish()
	s.has("file=two", "new", "new/file=three", "other=one")
}

// A directory keeps its access control list, and what is in it does not get another one by that.
func TestStageAccessLists(t *testing.T) {
	acl := []byte("\x02\x00\x00\x00" + "\x01\x00\x07\x00\xff\xff\xff\xff" + "\x02\x00\x07\x00\xd2\x04\x00\x00" + // user::rwx, user:1234:rwx
		"\x04\x00\x00\x00\xff\xff\xff\xff" + "\x10\x00\x07\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff") // group::, mask::rwx, other::
	s := newStageTest(t, false)
	if err := unix.Setxattr(s.top, fsmeta.DefaultACL, acl, 0); errors.Is(err, unix.EOPNOTSUPP) {
		t.Skip("the file system has no access control lists")
	} else if err != nil {
		t.Fatal(err)
	}
	s.dirs("", "open", "open/plain")
	s.around.Directories[1].Attributes = []image.Attribute{{Name: fsmeta.AccessACL, Value: acl}, {Name: fsmeta.DefaultACL, Value: acl}}
	s.file("content", "open/file")
	s.arrange()
	s.publish()
	for name, want := range map[string]int{"open": 2, "open/plain": 0, "open/file": 0} {
		if has, err := fsmeta.Attributes(s.path(name)); err != nil || len(has) != want {
			t.Errorf("%s has %v, %v", name, has, err)
		}
	}
}

// What is given up leaves nothing, but what others have made there.
func TestStageDiscarded(t *testing.T) {
	s := newStageTest(t, false)
	if err := os.Mkdir(s.path("b"), 0o755); err != nil {
		t.Fatal(err)
	}
	s.dirs("", "a", "b")
	s.file("one", "a/one", "two")
	s.file("three", "b/three")
	s.arrange()
	for _, name := range []string{"b/.pagurus-test.x", "b/.pagurus-test/x"} {
		if err := os.WriteFile(s.path(name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for range 2 {
		s.takeOver()
		if err := s.plan.Discard(); err != nil {
			t.Error(err)
		}
		s.has("b", "b/.pagurus-test", "b/.pagurus-test/x=", "b/.pagurus-test.x=")
	}
}

// What is there by now is left alone, before and after the decision; directories of both become one.
func TestStageLeavesOthers(t *testing.T) {
	s := newStageTest(t, false)
	s.dirs("", "dir")
	s.file("ours", "file")
	s.file("ours", "dir/file")
	s.file("ours", "dir/new")
	s.arrange()
	if err := os.Mkdir(s.path("dir"), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"file", "dir/file"} {
		if err := os.WriteFile(s.path(name), []byte("theirs"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	lost := s.plan.Publish()
	if len(lost) != 1 || !errors.Is(lost[0], fs.ErrExist) || !strings.Contains(lost[0].Error(), ".pagurus-test.tree") {
		t.Errorf("it says %v", lost)
	}
	tree := ".pagurus-test/.pagurus-test.tree"
	s.has(".pagurus-test", tree, tree+"/dir", tree+"/dir/file=ours", tree+"/file=ours", "dir", "dir/file=theirs", "dir/new=ours", "file=theirs")
	s.plan.Over = true
	s.publish()
	s.has("dir", "dir/file=ours", "dir/new=ours", "file=ours")

	for _, over := range []bool{false, true} {
		s := newStageTest(t, over)
		s.dirs("")
		for _, name := range []string{"file", "link"} {
			if err := os.WriteFile(s.path(name), []byte("theirs"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		s.around.Links = []image.Link{{Path: s.path("link"), To: "file"}}
		s.file("ours", "file")
		if err := s.stage.Arrange(s.objects, &s.around, true); over != (err == nil) || !over && !errors.Is(err, fs.ErrExist) {
			t.Errorf("before the decision, over others %v: %v", over, err)
		}
		if over {
			s.publish()
			s.has("file=ours", "link->file")
		}
	}
}

// Who owns a directory can take away what is ours in it, and put there what he likes: he gains nothing, and is in nobody's way.
func TestStageReplaced(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.MkdirAll(filepath.Join(secret, ".pagurus-test.tree"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, replace := range map[string]func(path string) error{
		"by a link":                func(path string) error { return os.Symlink(secret, path) },
		"by a file":                func(path string) error { return os.WriteFile(path, nil, 0o600) },
		"by a directory":           func(path string) error { return os.MkdirAll(path+"/.pagurus-test.tree/file", 0o755) },
		"by another one of root's": func(path string) error { return os.MkdirAll(path+"/precious", 0o700) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newStageTest(t, true)
			s.dirs("")
			s.file("ours", "file")
			s.arrange()
			ours, away := s.path(".pagurus-test"), s.path("away")
			if err := os.Rename(ours, away); err != nil {
				t.Fatal(err)
			}
			if err := replace(ours); err != nil {
				t.Fatal(err)
			}
			fd, err := s.stage.Open(s.path("file"), unix.O_RDONLY)
			if err != nil {
				t.Fatal("it is not found any more:", err)
			}
			if at, err := os.Readlink(kind.DescriptorPath(fd)); err != nil || at != away+"/.pagurus-test.tree/file" {
				t.Errorf("it is opened at %s, %v", at, err)
			}
			unix.Close(fd)
			before := treeOf(t, ours)
			if err := errors.Join(append(s.plan.Publish(), s.plan.Discard())...); err != nil {
				t.Error(err)
			}
			if after := treeOf(t, ours); !slices.Equal(after, before) {
				t.Errorf("there was %q, and is %q", before, after)
			}
			if _, err := os.Stat(s.path("file")); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("something was put in the file's place: %v", err)
			}
		})
	}
	if left := treeOf(t, secret); len(left) != 2 {
		t.Errorf("of somebody else's directory there is %q", left)
	}
}

func treeOf(t *testing.T, path string) (all []string) {
	t.Helper()
	err := filepath.WalkDir(path, func(path string, _ fs.DirEntry, err error) error {
		all = append(all, path)
		return err
	})
	if err != nil {
		t.Error(err)
	}
	return all
}

// Only root's symbolic links are followed: others could have us write anywhere.
func TestStageFollowsRoot(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	s := newStageTest(t, false)
	for _, dir := range []string{"real", "real/below"} {
		if err := os.Mkdir(s.path(dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	link := s.path("link")
	if err := os.Symlink("real", link); err != nil {
		t.Fatal(err)
	}
	s.dirs("", "link", "link/below", "real", "real/below")
	s.file("through a link", "link/below/file")
	s.file("not", "real/below/other")
	s.arrange()
	s.publish()
	s.has("link->real", "real", "real/below", "real/below/file=through a link", "real/below/other=not")
	if err := os.Lchown(link, 4321, 4321); err != nil {
		t.Fatal(err)
	}
	other := NewStage(new(NewStaging("other", false)), &Expected{}, func() error { return nil })
	_, err := other.Make(1, &image.Object{Name: filepath.Join(link, "below/new")})
	if !errors.Is(err, fs.ErrPermission) || !strings.Contains(err.Error(), "4321") {
		t.Errorf("through somebody else's link: %v", err)
	}
	s.has("link->real", "real", "real/below", "real/below/file=through a link", "real/below/other=not")
}

// What nobody was told of comes along only to where the program could have put it.
func TestStageExpected(t *testing.T) {
	if os.Getuid() != 0 {
		t.Skip("needs root")
	}
	user := image.Credentials{UIDs: [4]uint32{1234, 1234, 1234, 1234}, GIDs: [4]uint32{56, 56, 56, 56}, Groups: []uint32{78}}
	for _, tt := range []struct {
		mode     uint32
		uid, gid int
		named    string // by preflight
		file     string
		allowed  bool
	}{
		{0o755, 0, 0, "", "file", false},
		{0o755, 0, 0, "", "new/file", false},
		{0o755, 0, 0, "file", "file", true},
		{0o755, 0, 0, "new/other/file", "new/file", true},
		{0o755, 0, 0, "new/other", "newer", false},
		{0o755, 1234, 0, "", "file", true},
		{0o775, 0, 78, "", "new/file", true},
		{0o775, 0, 79, "", "file", false},
		{0o1777, 0, 0, "", "file", true},
		{0o1777, 0, 0, "", "theirs", false},
		{0o777, 0, 0, "", "theirs", true},
	} {
		t.Run(fmt.Sprintf("%o %d:%d %s %s", tt.mode, tt.uid, tt.gid, tt.named, tt.file), func(t *testing.T) {
			s := newStageTest(t, true)
			if err := os.WriteFile(s.path("theirs"), nil, 0o644); err != nil {
				t.Fatal(err)
			}
			if err := errors.Join(os.Chown(s.top, tt.uid, tt.gid), unix.Chmod(s.top, tt.mode)); err != nil {
				t.Fatal(err)
			}
			c := kindtest.CheckOf(t, "")
			if tt.named != "" {
				c.Lacking = []*image.File{{Path: s.path(tt.named)}}
			}
			c.Image.Processes = []image.Process{{Threads: []image.Thread{{Credentials: user}}}}
			s.stage.expected = ExpectedBy(c, nil)
			s.dirs("", "new", "new/other")
			if !strings.HasPrefix(tt.file, "new/") {
				s.dirs("")
			}
			s.file("content", tt.file)
			if err := s.stage.Arrange(s.objects, &s.around, false); err != nil {
				t.Errorf("while the process runs: %v", err)
			}
			if err := s.stage.Arrange(s.objects, &s.around, true); tt.allowed != (err == nil) || err != nil && !errors.Is(err, fs.ErrPermission) {
				t.Errorf("allowed %v: %v", tt.allowed, err)
			}
		})
	}
}
