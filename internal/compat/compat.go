package compat

import (
	"bytes"
	"compress/gzip"
	"embed"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"testing"

	"github.com/fxamacker/cbor/v2"
)

//go:embed testdata/releases
var releases embed.FS

// A Release is the recorded files of one release.
type Release struct{ fs.FS }

// ForEachRelease runs a subtest for each recorded release.
func ForEachRelease(t *testing.T, test func(*testing.T, Release)) {
	t.Helper()
	for _, dir := range (Release{releases}).Match(t, "testdata/releases/*") {
		files, err := fs.Sub(releases, dir)
		if err != nil {
			t.Fatal(err)
		}
		t.Run(path.Base(dir), func(t *testing.T) { test(t, Release{files}) })
	}
}

// Match returns the names that match a pattern. The test fails if there are none.
func (r Release) Match(t *testing.T, pattern string) []string {
	t.Helper()
	names, err := fs.Glob(r, pattern)
	if len(names) == 0 {
		t.Fatalf("no fixture matches %s (error: %v)", pattern, err)
	}
	return names
}

// File returns the content of a file, decompressed if its name ends in .gz.
func (r Release) File(t *testing.T, name string) []byte {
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
	return content
}

// Preserved fails the test unless current has every value that released has.
// Objects may gain fields. Each argument is JSON or CBOR in a []byte, or a value
// to encode as JSON.
func Preserved(t *testing.T, name string, released, current any) {
	t.Helper()
	for _, loss := range losses(name, decode(t, released), decode(t, current)) {
		t.Error(loss)
	}
}

func decode(t *testing.T, value any) (tree any) {
	t.Helper()
	text, ok := value.([]byte)
	if !ok {
		var err error
		if text, err = json.Marshal(value); err != nil {
			t.Fatal(err)
		}
	}
	if tree, ok := decodeCBOR(text); ok {
		return tree
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&tree); err != nil {
		t.Fatalf("decoding %.200q: %v", text, err)
	}
	return tree
}

func losses(at string, released, current any) (found []string) {
	released, current = expand(released), expand(current)
	switch released := released.(type) {
	case map[string]any:
		if current, ok := current.(map[string]any); ok {
			for _, key := range slices.Sorted(maps.Keys(released)) {
				found = append(found, losses(at+"."+key, released[key], current[key])...)
			}
			return found
		}
	case []any:
		if current, ok := current.([]any); ok && len(current) == len(released) {
			for i := range released {
				found = append(found, losses(fmt.Sprintf("%s[%d]", at, i), released[i], current[i])...)
			}
			return found
		}
	default:
		if released == current {
			return nil
		}
	}
	return []string{fmt.Sprintf("%s is %v; the release has %v", at, current, released)}
}

// decodeCBOR returns a CBOR map or array in the form that encoding/json would.
func decodeCBOR(data []byte) (tree any, ok bool) {
	if cbor.Unmarshal(data, &tree) != nil {
		return nil, false
	}
	tree = normalize(tree)
	_, scalar := tree.(string)
	return tree, !scalar
}

func normalize(node any) any {
	switch node := node.(type) {
	case map[any]any:
		object := map[string]any{}
		for key, child := range node {
			object[fmt.Sprint(key)] = normalize(child)
		}
		return object
	case []any:
		for i := range node {
			node[i] = normalize(node[i])
		}
		return node
	case []byte:
		return string(node)
	}
	return fmt.Sprint(node)
}

// expand decodes a string that holds CBOR in base64, as undo journals do for sockets.
func expand(node any) any {
	text, _ := node.(string)
	if data, err := base64.StdEncoding.DecodeString(text); err == nil {
		if tree, ok := decodeCBOR(data); ok {
			return tree
		}
	}
	return node
}
