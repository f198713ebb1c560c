package target

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/pagurus-project/pagurus/migrate/image"
	"github.com/pagurus-project/pagurus/migrate/internal/lifecycle"
	"github.com/pagurus-project/pagurus/migrate/internal/state/netsock"
	"github.com/pagurus-project/pagurus/migrate/internal/storage/stage"
)

// A keptTest has files come along, and the machine fail.
type keptTest struct {
	t         *testing.T
	data, top string
}

func newKeptTest(t *testing.T) *keptTest {
	return &keptTest{t: t, data: filepath.Join(t.TempDir(), "data"), top: tempIn(t, "/var/tmp")} // which outlives the boot
}

func tempIn(t *testing.T, parent string) string {
	t.Helper()
	dir, err := os.MkdirTemp(parent, "pagurus-test-") //nolint:usetesting // which has no choice of the file system
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (k *keptTest) boot(id string) *Host {
	k.t.Helper()
	h := &Host{machine: image.Host{BootID: id}}
	if err := h.Keep(k.data); err != nil {
		k.t.Fatal(err)
	}
	return h
}

func (k *keptTest) left(dir string) int {
	k.t.Helper()
	all, err := os.ReadDir(dir)
	if err != nil {
		k.t.Fatal(err)
	}
	return len(all)
}

// begin makes a file ready that is to come to top/new/file.
func (k *keptTest) begin() *Shell {
	k.t.Helper()
	s := newShell(&reservation{
		host: k.boot("first"), config: Config{Save: func(Plan) error { return nil }},
		plan: Plan{Migration: "test", Staging: stage.NewStaging("test", false)},
	})
	s.files.stage = stage.NewStage(&s.plan.Staging, &stage.Expected{Directories: []string{k.top}}, s.files.saveSynced)
	path := filepath.Join(k.top, "new/file")
	o := image.Object{Name: path, Carried: &image.Carried{Paths: []string{path}}}
	file, err := s.files.stage.Make(0, &o)
	if err != nil {
		k.t.Fatal(err)
	}
	if err := file.Close(); err != nil {
		k.t.Fatal(err)
	}
	around := image.Surroundings{Directories: []image.Directory{{Path: filepath.Dir(path), Mode: 0o700, UID: uint32(os.Getuid()), GID: uint32(os.Getgid())}}}
	if err := errors.Join(s.files.stage.Arrange([]image.Object{o}, &around, true), s.files.stage.Close()); err != nil {
		k.t.Fatal(err)
	}
	return s
}

// Of files that were coming along when the machine failed nothing is left after the next boot.
func TestKept(t *testing.T) {
	k := newKeptTest(t)
	k.begin()
	if err := os.WriteFile(filepath.Join(k.data, "test.json.4711"), []byte(`{"boot`), 0o600); err != nil { // where it was killed
		t.Fatal(err)
	}
	k.boot("first") // another agent, which finds the journal
	if k.left(k.data) != 1 || k.left(k.top) != 1 {
		t.Errorf("another agent has removed what is under way")
	}
	k.boot("second")
	if k.left(k.data) != 0 || k.left(k.top) != 0 {
		t.Errorf("%d files are left where they were written down, %d where they were made", k.left(k.data), k.left(k.top))
	}
}

// Nor is anything left of the files of unix sockets, whether they were known before the freeze or not.
func TestKeptSockets(t *testing.T) {
	k := newKeptTest(t)
	tree := func(names ...string) *image.Image {
		m := new(image.Image)
		for _, name := range names {
			m.Sockets = append(m.Sockets, image.Socket{Name: []byte(name), File: &image.SocketFile{Path: filepath.Join(k.top, name)}})
		}
		return m
	}
	for _, frozen := range []*image.Image{tree("early"), tree("early", "late")} {
		s := newShell(&reservation{host: k.boot("first"), config: Config{Inventory: tree("early")}, plan: Plan{Migration: "test", Staging: stage.NewStaging("test", false)}})
		s.files.stage = stage.NewStage(&s.plan.Staging, &stage.Expected{}, s.files.saveSynced)
		err := s.files.foresee()
		before, _ := os.Stat(s.files.keptPath())
		if err == nil {
			s.arrival, err = lifecycle.ArrivalOf(frozen, "test", netsock.PrestagedConnections(&s.early), s.files.stage, nil)
		}
		if err = errors.Join(err, s.files.cover(&s.arrival)); err != nil {
			t.Fatal(err)
		}
		if after, _ := os.Stat(s.files.keptPath()); os.SameFile(before, after) != (len(frozen.Sockets) == 1) {
			t.Errorf("of %d sockets one was known; the freeze has waited for the disk: %v", len(frozen.Sockets), !os.SameFile(before, after))
		}
		for _, name := range s.arrival.Names {
			if err := os.Mkdir(filepath.Join(k.top, name.Staged.Stage), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		k.boot("second")
		if k.left(k.data) != 0 || k.left(k.top) != 0 {
			t.Errorf("%d files are left where they were written down, %d where they were made", k.left(k.data), k.left(k.top))
		}
	}
}

// Sockets of which a boot leaves nothing do not depend on a disk.
func TestKeptNotOfMemory(t *testing.T) {
	k := newKeptTest(t)
	tree := &image.Image{Sockets: []image.Socket{{Name: []byte("socket"), File: &image.SocketFile{Path: filepath.Join(tempIn(t, "/dev/shm"), "socket")}}}}
	s := newShell(&reservation{host: k.boot("first"), config: Config{Inventory: tree}, plan: Plan{Migration: "test", Staging: stage.NewStaging("test", false)}})
	s.files.stage = stage.NewStage(&s.plan.Staging, &stage.Expected{}, s.files.saveSynced)
	var err error
	s.arrival, err = lifecycle.ArrivalOf(tree, "test", netsock.PrestagedConnections(&s.early), s.files.stage, nil)
	if err = errors.Join(err, s.files.foresee(), s.files.cover(&s.arrival)); err != nil || len(s.arrival.Names) != 1 || k.left(k.data) != 0 {
		t.Errorf("%v; of %d sockets %d notes are kept", err, len(s.arrival.Names), k.left(k.data))
	}
}

// Nor is anything left of a removed directory, which has a name for an instant.
func TestKeptFleeting(t *testing.T) {
	k := newKeptTest(t)
	tree := &image.Image{Files: []image.File{{Path: filepath.Join(k.top, "gone"), Removed: &image.Removed{}}}}
	s := newShell(&reservation{host: k.boot("first"), config: Config{Inventory: tree}, plan: Plan{Migration: "test", Staging: stage.NewStaging("test", false)}})
	s.plan.Fleeting.Foresee(tree)
	if err := errors.Join(s.files.foresee(), os.Mkdir(string(s.plan.Fleeting[0]), 0o700)); err != nil {
		t.Fatal(err)
	}
	k.boot("second")
	if k.left(k.data) != 0 || k.left(k.top) != 0 {
		t.Errorf("%d files are left where they were written down, %d where they were made", k.left(k.data), k.left(k.top))
	}
}

// What a process has worked with stays, whether it has come to its place or not.
func TestKeptCommitted(t *testing.T) {
	for _, taken := range []bool{false, true} {
		k := newKeptTest(t)
		s, path := k.begin(), filepath.Join(k.top, "new")
		if taken {
			if err := os.WriteFile(path, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			path = filepath.Join(k.top, ".pagurus-test/.pagurus-test.tree/new")
		}
		if lost := s.files.publishFiles(); taken != (len(lost) == 1) {
			t.Errorf("with something in its place %v: %v", taken, lost)
		}
		k.boot("second")
		if _, err := os.Stat(filepath.Join(path, "file")); err != nil || k.left(k.data) != 0 {
			t.Errorf("with something in its place %v: %v; %d files are left where they were written down", taken, err, k.left(k.data))
		}
	}
}

// What is given up leaves nothing.
func TestKeptDiscarded(t *testing.T) {
	k := newKeptTest(t)
	s := k.begin()
	if err := s.files.discardFiles(); err != nil || k.left(k.data) != 0 || k.left(k.top) != 0 {
		t.Errorf("%v; %d files are left where they were written down, %d where they were made", err, k.left(k.data), k.left(k.top))
	}
}

// Whoever can write where plans are kept could have root remove anything.
func TestKeptSafely(t *testing.T) {
	k := newKeptTest(t)
	k.boot("first")
	if err := os.WriteFile(filepath.Join(k.data, "other.json"), []byte(`{"boot": "none", "staging": {"name": "etc", "dirs": ["Lw=="]}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := new(Host).Keep(k.data); err == nil {
		t.Error("a plan is followed that is none of ours")
	}
	if err := os.Chmod(k.data, 0o770); err != nil {
		t.Fatal(err)
	}
	if err := new(Host).Keep(k.data); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("a directory that others may write to: %v", err)
	}
}
