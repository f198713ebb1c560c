package main

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// storageFlag finds the flags that a hint says to add, or has in a command.
var storageFlag = regexp.MustCompile(`--(?:carry|leave)-directory (?:/[\w/.+@%=:-]*|(?:'[^']*'|\\')+)|` + migrate.SetAsideFlag)

// withCarryCommand appends to a refusal the complete commands that leave and that carry all the data
// that its blockers name. args are those of the refused command.
func withCarryCommand(refusal error, blockers []migrate.Finding, args []string) error {
	words := []string{"migratectl"}
	for _, arg := range args {
		words = append(words, migrate.ShellQuote(arg))
	}
	command := strings.Join(words, " ")
	var carry, leave string
	for _, b := range blockers {
		for _, flag := range storageFlag.FindAllString(b.Hint, -1) {
			switch {
			case strings.Contains(strings.ReplaceAll(command, "-directory=", "-directory ")+carry+leave+" ", " "+flag+" "):
			case strings.HasPrefix(flag, "--leave"):
				leave += " " + flag
			default:
				carry += " " + flag
			}
		}
	}
	if refusal != nil && leave != "" {
		refusal = fmt.Errorf("%w\nTo leave all of that data on the source, run:\n  %s", refusal, oneLine(command+leave))
	}
	if refusal != nil && carry != "" {
		refusal = fmt.Errorf("%w\nTo migrate the process with its data, run:\n  %s", refusal, oneLine(command+carry))
	}
	return refusal
}

// fileProgress says how much of the carried files has been copied.
func fileProgress(p *migrate.Progress) string {
	return fmt.Sprintf("%s of %s in %s", size(p.FileBytesDone), size(p.FileBytes), plural(int(p.Files), "file"))
}
