package chartcompat

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/pagurus-project/pagurus/internal/compat"
)

type object = map[string]any

// load decodes a file of a release's chart, and the same file of the working tree.
func load[T any](t testing.TB, r compat.Release, name string) (released, current T) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../../deploy/helm/pagurus", strings.TrimPrefix(name, "chart/")))
	if err != nil {
		t.Fatal(err)
	}
	return parse[T](t, r.File(t, name)), parse[T](t, text)
}

func parse[T any](t testing.TB, text []byte) (value T) {
	t.Helper()
	if err := yaml.Unmarshal(text, &value); err != nil {
		t.Fatal(err)
	}
	return value
}
