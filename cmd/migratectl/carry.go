package main

import (
	"fmt"
	"strings"

	"github.com/pagurus-project/pagurus/migrate"
)

// withCarryCommand appends to a refusal the complete command that carries the
// directories its blockers suggest. args are those of the refused command.
func withCarryCommand(refusal error, blockers []migrate.Finding, args []string) error {
	flags := migrate.SuggestedDirectories(blockers)
	if refusal == nil || len(flags) == 0 {
		return refusal
	}
	words := []string{"migratectl"}
	for _, arg := range args {
		words = append(words, migrate.ShellQuote(arg))
	}
	return fmt.Errorf("%w\nTo migrate the process with its data, run:\n  %s", refusal, oneLine(strings.Join(append(words, flags...), " ")))
}

// fileProgress says how much of the carried files has been copied.
func fileProgress(p *migrate.Progress) string {
	return fmt.Sprintf("%s of %s in %s", size(p.FileBytesDone), size(p.FileBytes), plural(int(p.Files), "file"))
}
