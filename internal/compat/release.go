package compat

import (
	"bytes"
	"compress/gzip"
	"embed"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"testing"
)

// Third is the first release whose record has workloads, an armed migration, enrollment files and Kubernetes.
const Third = "630bfb39"

//go:embed testdata/releases
var records embed.FS

// A Release is the recorded files of one release.
type Release struct {
	fs.FS
	Name string
}

// releases returns the recorded releases, oldest first.
func releases(t testing.TB) (all []Release) {
	t.Helper()
	for _, dir := range (Release{FS: records}).Match(t, "testdata/releases/*") {
		files, err := fs.Sub(records, dir)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, Release{files, path.Base(dir)})
	}
	slices.SortFunc(all, func(a, b Release) int { return bytes.Compare(a.File(t, "committed"), b.File(t, "committed")) })
	return all
}

// Match returns the names that match a pattern. The test fails if there are none.
func (r Release) Match(t testing.TB, pattern string) []string {
	t.Helper()
	names, err := fs.Glob(r, pattern)
	if len(names) == 0 {
		t.Fatalf("no recorded file matches %s (error: %v)", pattern, err)
	}
	return names
}

// File returns the content of a file, decompressed if its name ends in .gz. The test fails if it is empty.
func (r Release) File(t testing.TB, name string) []byte {
	t.Helper()
	content, err := fs.ReadFile(r, name)
	if err == nil && path.Ext(name) == ".gz" {
		var z *gzip.Reader
		if z, err = gzip.NewReader(bytes.NewReader(content)); err == nil {
			content, err = io.ReadAll(z)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	if len(content) == 0 {
		t.Fatalf("%s is empty", name)
	}
	return content
}

// TempFile writes the result of File to a temporary file, and returns its path.
func (r Release) TempFile(t testing.TB, name string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), path.Base(name))
	if err := os.WriteFile(file, r.File(t, name), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// TempDir returns a temporary copy of a directory.
func (r Release) TempDir(t testing.TB, name string) string {
	t.Helper()
	dir := t.TempDir()
	files, err := fs.Sub(r, name)
	if err == nil {
		err = os.CopyFS(dir, files)
	}
	if err != nil {
		t.Fatal(err)
	}
	return dir
}
