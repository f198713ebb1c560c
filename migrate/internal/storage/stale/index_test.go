package stale

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestIndexReportsFailedReads(t *testing.T) {
	for name, c := range map[string]struct {
		damage func(store, record string) error
		stale  bool
		err    error
	}{
		"intact":            {func(_, _ string) error { return nil }, true, nil},
		"no store":          {func(store, _ string) error { return os.RemoveAll(store) }, false, nil},
		"unreadable store":  {func(store, _ string) error { return errors.Join(os.RemoveAll(store), os.WriteFile(store, nil, 0o600)) }, false, unix.ENOTDIR},
		"unreadable record": {func(_, record string) error { return errors.Join(os.Remove(record), os.Mkdir(record, 0o700)) }, false, unix.EISDIR},
	} {
		t.Run(name, func(t *testing.T) {
			s, dir := In(t.TempDir()), t.TempDir()
			file := filepath.Join(dir, "data")
			if err := errors.Join(os.WriteFile(file, nil, 0o600), s.Record(dir, math.MaxInt64), c.damage(string(s), filepath.Join(string(s), recordName(dir)))); err != nil {
				t.Fatal(err)
			}
			s.Prune()
			for lookup, find := range map[string]func(*Index) bool{
				"Has":    func(x *Index) bool { return x.Has(file) },
				"Within": func(x *Index) bool { return x.Within(dir) },
			} {
				if x := s.Index(); find(x) != c.stale || !errors.Is(x.Err(), c.err) {
					t.Errorf("%s: %t, %v; want %t, %v", lookup, find(x), x.Err(), c.stale, c.err)
				}
			}
		})
	}
}

func TestNewMetadataDoesNotMakeACopyCurrent(t *testing.T) {
	s, dir := In(t.TempDir()), t.TempDir()
	file := filepath.Join(dir, "data")
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Chtimes(file, time.Time{}, time.Unix(1, 0)), s.Record(dir, math.MaxInt64)); err != nil {
		t.Fatal(err)
	}
	for s.Index().Has(file) { // until the change time differs
		if err := os.Chmod(file, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if x := s.Index(); !x.Outdated(file) || !x.Within(dir) {
		t.Error("chmod has made the copy current")
	}
	if err := os.Chtimes(file, time.Time{}, time.Now()); err != nil {
		t.Fatal(err)
	}
	if x := s.Index(); x.Outdated(file) || x.Within(dir) {
		t.Error("the copy is outdated after touch")
	}
}

func TestFailedStatCountsOnlyBelowARecord(t *testing.T) {
	s, dir, name := In(t.TempDir()), t.TempDir(), strings.Repeat("x", 300)
	if err := s.Record(dir, math.MaxInt64); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]error{dir + "/" + name: unix.ENAMETOOLONG, dir + "/missing": nil, t.TempDir() + "/" + name: nil} {
		if x := s.Index(); x.Has(path) || !errors.Is(x.Err(), want) {
			t.Errorf("%.80s: %v, want %v", path, x.Err(), want)
		}
	}
}
