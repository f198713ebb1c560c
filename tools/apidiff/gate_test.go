package main

import (
	"archive/zip"
	"errors"
	"go/token"
	"io"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"golang.org/x/tools/go/gcexportdata"
)

// record writes a recording of the module m with one package, and returns its path.
func record(t *testing.T, name, body string) string {
	t.Helper()
	file, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	archive := zip.NewWriter(file)
	entry := func(name string) io.Writer {
		w, err := archive.Create(name)
		if err != nil {
			t.Fatal(err)
		}
		return w
	}
	_, err = io.WriteString(entry("module"), "m")
	if err := errors.Join(err, gcexportdata.Write(entry(name+".x"), token.NewFileSet(), check(t, name, body, nil)), archive.Close(), file.Close()); err != nil {
		t.Fatal(err)
	}
	return file.Name()
}

func TestReleasedAPIBreaks(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.CopyFS(".", fstest.MapFS{
		"go.mod": {Data: []byte("module m\ngo 1.26\n")},
		"p/p.go": {Data: []byte(`package p; const Code, HintRetry = "new", "new"; type T struct{ A int }; func F(int) {}`)},
	}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ name, released, want string }{
		{"m/p", `const HintRetry = "old"; func F(int) {}`, ""},
		{"m/p", `const Code = "old"`, "Code: value changed"},
		{"m/p", `const HintGone = "old"`, "HintGone: removed"},
		{"m/p", "func F() {}", "F: changed"},
		{"m/p", "type T struct{ A, B int }", "T.B: removed"},
		{"m/q", "func F() {}", "m/q: removed"},
		{"m/internal/q", "func F() {}", "no public packages"},
	} {
		err := run(record(t, c.name, c.released))
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s with %s: got %v, want %q", c.name, c.released, err, c.want)
		}
	}
}
