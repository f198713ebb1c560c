package compat

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io/fs"
	"path"
	"testing"
	"testing/fstest"
)

// A Break simulates an incompatible change by editing a copy of a record. For example, a field
// that is added to the record looks to a gate like a field that was removed from the tree.
type Break struct {
	Files    string // a pattern; the gate's own by default
	Old, New string // every Old is replaced, and there must be one
	Want     string // part of the gate's message
}

// Dropped is the break in which the tree has lost a field of each JSON object.
var Dropped = Break{Old: `{"`, New: `{"dropped_field":1,"`, Want: ".dropped_field is"}

// DroppedFrom is the break in which the tree has lost a field of the JSON objects under a key.
func DroppedFrom(key string) Break {
	object := `"` + key + `":{"`
	return Break{Old: object, New: object + `dropped_field":1,"`, Want: key + ".dropped_field is"}
}

// In limits a break to the files that match a pattern.
func (b Break) In(files string) Break {
	b.Files = files
	return b
}

func (b Break) apply(t testing.TB, r Release) Release {
	t.Helper()
	edited := fstest.MapFS{}
	for _, name := range r.Match(t, b.Files) {
		content := r.File(t, name)
		if !bytes.Contains(content, []byte(b.Old)) {
			continue
		}
		content = bytes.ReplaceAll(content, []byte(b.Old), []byte(b.New))
		if path.Ext(name) == ".gz" {
			var packed bytes.Buffer
			z := gzip.NewWriter(&packed)
			_, err := z.Write(content)
			if err := errors.Join(err, z.Close()); err != nil {
				t.Fatal(err)
			}
			content = packed.Bytes()
		}
		edited[name] = &fstest.MapFile{Data: content}
	}
	if len(edited) == 0 {
		t.Fatalf("%s does not contain %q", b.Files, b.Old)
	}
	return Release{overlay{r.FS, edited}, r.Name}
}

// An overlay replaces some files of a file system.
type overlay struct {
	base   fs.FS
	edited fstest.MapFS
}

func (o overlay) Open(name string) (fs.File, error) {
	if o.edited[name] != nil {
		return o.edited.Open(name)
	}
	return o.base.Open(name)
}
