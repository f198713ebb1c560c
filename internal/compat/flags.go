package compat

import (
	"regexp"
	"strings"
	"testing"
)

// flagLine matches a flag in help text: its shorthand, name and value placeholder.
var flagLine = regexp.MustCompile(`(?m)^ {2,6}(-., )?(--[\w-]+)( \S+)?(?:  |$)`)

// FlagGate checks that every released command of a program still exists. Its flags must keep their
// names and shorthands, and whether they take a value. run returns the current program's output.
func FlagGate(program, since string, run func(args ...string) ([]byte, error)) Gate {
	usages := map[string]string{}
	check := func(t testing.TB, r Release, name string) {
		commands := parseCommands(r.File(t, name))
		if len(commands[program]) == 0 {
			t.Fatalf("%s has no flags of %s", name, program)
		}
		for command, flags := range commands {
			words := strings.Fields(command + " --help")
			if words[0] != program {
				continue
			}
			if usages[command] == "" {
				help, err := run(words[1:]...)
				_, usage, found := strings.Cut(string(help), "Usage:\n  "+command)
				if err != nil || !found {
					t.Errorf("%s is no longer a command (error: %v)", command, err)
					continue
				}
				usages[command] = usage
			}
			for _, flag := range lostFlags(flags, usages[command]) {
				t.Errorf("%s no longer accepts %s", command, flag)
			}
		}
	}
	return Gate{Files: "flags.txt", Since: since, Check: check, Breaks: []Break{
		{Old: program + "\n", New: program + " dropped\n" + program + "\n", Want: "dropped is no longer a command"},
		{Old: "-h, --help", New: "--dropped", Want: "no longer accepts --dropped"},
		{Old: "-h, --help", New: "-x, --help", Want: "no longer accepts -x, --help"},
		{Old: "-h, --help", New: "-h, --help TOPIC", Want: "no longer accepts -h, --help TOPIC"},
		{Old: program, New: "another", Want: "has no flags"},
	}}
}

// parseCommands returns the matches of flagLine for each command in flags.txt.
func parseCommands(list []byte) map[string][][]string {
	commands := map[string][][]string{}
	var command string
	for line := range strings.Lines(string(list)) {
		if flag := flagLine.FindStringSubmatch(line); flag != nil {
			commands[command] = append(commands[command], flag)
		} else {
			command = strings.TrimSpace(line)
			commands[command] = nil
		}
	}
	return commands
}

func lostFlags(released [][]string, usage string) (lost []string) {
	needsValue := func(flag []string) bool { return flag[3] != "" && !strings.Contains(flag[3], "[=") }
	current := map[string][]string{}
	for _, flag := range flagLine.FindAllStringSubmatch(usage, -1) {
		current[flag[2]] = flag
	}
	for _, was := range released {
		if now := current[was[2]]; now == nil || !strings.HasPrefix(now[1], was[1]) || needsValue(now) != needsValue(was) {
			lost = append(lost, strings.TrimSpace(was[0]))
		}
	}
	return lost
}
