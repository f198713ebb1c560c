package survey

import (
	"slices"
	"strings"
	"testing"
)

func TestCommandLineNamesDirectory(t *testing.T) {
	for line, want := range map[string]bool{
		"server|/srv/db":                  true,
		"server|--data=/srv/db/":          true,
		"server|-D/srv/db":                true,
		"server|db/file":                  true,
		"sh|-c|exec server >/srv/db/log":  true,
		"server|/srv/db2":                 false,
		"/srv/db/server":                  false, // the mapping counts instead
		"migratectl|--carry-directory|db": false,
		"sh|-c|migratectl drain a --carry-directory=/srv/db --wait": false,
	} {
		paths := argumentPaths(strings.ReplaceAll(line, "|", "\x00")+"\x00", "/srv")
		if got := slices.ContainsFunc(paths, func(path string) bool { return within("/srv/db", path) }); got != want {
			t.Errorf("%s: got %v from %q", line, got, paths)
		}
	}
}
