package compat

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"
)

// CheckConfig checks that load keeps every value of each release's TOML file.
func CheckConfig[T any](t *testing.T, name string, load func(path string) (T, error)) {
	t.Helper()
	ForEachRelease(t, func(t *testing.T, r Release) {
		path, content := filepath.Join(t.TempDir(), name), r.File(t, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		settings, err := load(path)
		if err != nil {
			t.Fatal(err)
		}
		var released, current map[string]any
		loaded, err := toml.Marshal(settings)
		if err := errors.Join(err, toml.Unmarshal(content, &released), toml.Unmarshal(loaded, &current)); err != nil {
			t.Fatal(err)
		}
		// slog reads levels in either case and prints them in upper case.
		current["log_level"] = strings.ToLower(fmt.Sprint(current["log_level"]))
		Preserved(t, name, released, current)
	})
}
