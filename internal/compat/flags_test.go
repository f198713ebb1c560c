package compat

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pagurus-project/pagurus/e2e/testbed"
)

// flagLine matches a flag in help text: its shorthand, name and value placeholder.
var flagLine = regexp.MustCompile(`(?m)^ {2,6}(-., )?(--[\w-]+)( \S+)?(?:  |$)`)

// Every released command still exists. Its flags keep their names and
// shorthands, and whether they take a value.
func TestReleasedFlags(t *testing.T) {
	bin := t.TempDir()
	if err := testbed.Build(t.Context(), bin); err != nil {
		t.Fatal(err)
	}
	needsValue := func(flag []string) bool { return flag[3] != "" && !strings.Contains(flag[3], "[=") }
	ForEachRelease(t, func(t *testing.T, r Release) {
		var command string
		var flags map[string][]string
		for line := range strings.Lines(string(r.File(t, "flags.txt"))) {
			released := flagLine.FindStringSubmatch(line)
			if released == nil {
				command = strings.TrimSpace(line)
				flags = flagsOf(t, bin, command)
				continue
			}
			current := flags[released[2]]
			if current == nil || !strings.HasPrefix(current[1], released[1]) || needsValue(current) != needsValue(released) {
				t.Errorf("%s no longer accepts %s", command, strings.TrimSpace(line))
			}
		}
	})
}

// flagsOf returns the matches of flagLine in a command's help, by flag name.
func flagsOf(t *testing.T, bin, command string) map[string][]string {
	t.Helper()
	args := strings.Fields(command + " --help")
	help, err := exec.CommandContext(t.Context(), filepath.Join(bin, args[0]), args[1:]...).Output()
	_, usage, found := strings.Cut(string(help), "Usage:\n  "+command)
	if err != nil || !found {
		t.Errorf("%s is no longer a command (error: %v)", command, err)
	}
	flags := map[string][]string{}
	for _, flag := range flagLine.FindAllStringSubmatch(usage, -1) {
		flags[flag[2]] = flag
	}
	return flags
}
