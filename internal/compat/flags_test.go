package compat

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/e2e/testbed"
)

// The kube module checks migrate-kube.
func TestReleasedFlags(t *testing.T) {
	bin := t.TempDir()
	if err := testbed.Build(t.Context(), bin); err != nil {
		t.Fatal(err)
	}
	for _, program := range []string{"migratectl", "migrate-agent", "migrate-coordinator"} {
		t.Run(program, FlagGate(program, "", func(args ...string) ([]byte, error) {
			return exec.CommandContext(t.Context(), filepath.Join(bin, program), args...).Output()
		}).Run)
	}

	const recorder = "../../tools/record/list-commands"
	t.Run("recorder finds subcommands", func(t *testing.T) {
		commands := parseCommands(run(t, nil, recorder, os.DevNull, filepath.Join(bin, "migratectl")))
		if flags := commands["migratectl lab exec"]; !slices.ContainsFunc(flags, func(flag []string) bool { return flag[0] == "  -d, --detach" }) {
			t.Errorf("among %d commands, lab exec has the flags %q", len(commands), flags)
		}
	})
	t.Run("recorder refuses fewer commands", func(t *testing.T) {
		previous := releases(t)[0].TempFile(t, "flags.txt")
		out, err := exec.CommandContext(t.Context(), recorder, previous, filepath.Join(bin, "migrate-agent")).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "fewer commands") {
			t.Errorf("got %v: %s", err, out)
		}
	})
}

// Commands are never removed, so a record with fewer than its predecessor is incomplete.
func TestReleasedCommandCount(t *testing.T) {
	all := releases(t)
	Gate{
		Files: "flags.txt",
		Since: all[1].Name,
		Check: func(t testing.TB, r Release, name string) {
			previous := all[slices.IndexFunc(all, func(other Release) bool { return other.Name == r.Name })-1]
			if got, want := len(parseCommands(r.File(t, name))), len(parseCommands(previous.File(t, name))); got < want {
				t.Errorf("the record has fewer commands (%d) than that of %s (%d)", got, previous.Name, want)
			}
		},
		Breaks: []Break{{Old: "\nmigratectl ", New: "  ", Want: "fewer commands"}},
	}.Run(t)
}
