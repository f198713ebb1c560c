package compat

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/BurntSushi/toml"
)

// CheckConfig checks that load keeps every value of each release's TOML files:
// the example in the daemon's help, and the files that init and join have written.
func CheckConfig[T any](t *testing.T, name string, load func(path string) (T, error)) {
	t.Helper()
	check := func(t testing.TB, r Release, name string) {
		settings, err := load(r.TempFile(t, name))
		if err != nil {
			t.Fatal(err)
		}
		var released, current map[string]any
		loaded, err := toml.Marshal(settings)
		if err := errors.Join(err, toml.Unmarshal(r.File(t, name), &released), toml.Unmarshal(loaded, &current)); err != nil {
			t.Fatal(err)
		}
		// slog reads levels in either case and prints them in upper case.
		current["log_level"] = strings.ToLower(fmt.Sprint(current["log_level"]))
		Preserved(t, name, released, current)
	}
	breaks := []Break{
		{Old: "[tls]", New: "[tls]\ndropped = 1", Want: "tls.dropped"},
		{Old: `advertise = "`, New: `advertise = "::FFFF:`, Want: ".advertise is"}, // accepted, but changed
	}
	t.Run("example", Gate{Files: name, Check: check, Breaks: breaks}.Run)
	t.Run("enrollment", Gate{Files: "enrollment/*/" + name, Since: Third, Check: check, Breaks: breaks}.Run)
}
