package compat

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/fxamacker/cbor/v2"
)

// Preserved fails the test unless current has every value that released has.
// Objects may gain fields. Each argument is JSON or CBOR in a []byte, or a value
// to encode as JSON.
func Preserved(t testing.TB, name string, released, current any) {
	t.Helper()
	want := decode(t, released)
	if object, ok := want.(map[string]any); want == nil || ok && len(object) == 0 {
		t.Errorf("%s has no values to check", name)
	}
	for _, loss := range losses(name, want, decode(t, current)) {
		t.Error(loss)
	}
}

// RoundTrip fails the test unless a T keeps every value of a JSON document.
func RoundTrip[T any](t testing.TB, name string, released []byte) {
	t.Helper()
	var value T
	if err := json.Unmarshal(released, &value); err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	Preserved(t, name, released, &value)
}

func decode(t testing.TB, value any) (tree any) {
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
