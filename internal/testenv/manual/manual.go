// Package manual gives tests the examples of the manual, so that they can run them and compare the output. It has no state.
package manual

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

var (
	fence   = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```")
	prompt  = regexp.MustCompile(`(?m)^(?:\$|(host-.)#) (.*)\n`)
	varying = regexp.MustCompile(`(Moved |PID on \S+ is )\d+|\d+(\.\d+)? (µs|ms|s)\b`)
)

// Blocks returns the fenced blocks of a page, by language.
func Blocks(t testing.TB, path string) map[string][]string {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	blocks := make(map[string][]string)
	for _, block := range fence.FindAllStringSubmatch(string(page), -1) {
		blocks[block[1]] = append(blocks[block[1]], block[2])
	}
	return blocks
}

// A Step is a command of a transcript.
type Step struct {
	Host    string // of the prompt, or "" for the operator's "$"
	Command string
	Output  string // the lines below the command, in which "..." stands for any text
}

// Transcript returns the commands of a page's console blocks.
func Transcript(t testing.TB, path string) (steps []Step) {
	t.Helper()
	text := strings.Join(Blocks(t, path)["console"], "")
	outputs := prompt.Split(text, -1)
	for i, match := range prompt.FindAllStringSubmatch(text, -1) {
		steps = append(steps, Step{Host: match[1], Command: match[2], Output: outputs[i+1]})
	}
	if len(steps) == 0 {
		t.Fatalf("%s has no commands", path)
	}
	return steps
}

// Compare checks the command's actual output against the page.
func (s Step) Compare(t testing.TB, output string) {
	t.Helper()
	WantExcerpts(t, output, strings.Split(strings.ReplaceAll(s.Output, "...", "\n"), "\n"))
}

// WantExcerpts checks that the output has the excerpts in order, apart from PIDs and durations.
func WantExcerpts(t testing.TB, output string, excerpts []string) {
	t.Helper()
	plain := func(text string) string { return varying.ReplaceAllString(text, "${1}N") }
	rest := plain(output)
	for _, want := range excerpts {
		_, after, found := strings.Cut(rest, plain(want))
		if !found {
			t.Errorf("the output lacks:\n%s", want)
			return
		}
		rest = after
	}
}
