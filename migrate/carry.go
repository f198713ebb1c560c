package migrate

import (
	"regexp"
	"slices"
	"strings"
)

var (
	plainWord = regexp.MustCompile(`^[\w/.+@%=:-]+$`)
	carryHint = regexp.MustCompile(`\badd (--carry-directory (?:[\w/.+@%=:-]+|(?:'[^']*'|\\')+))`)
)

// ShellQuote quotes a word for a POSIX shell, if necessary.
func ShellQuote(word string) string {
	if plainWord.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// CarryDirectoryFlag returns the flag that carries a directory, quoted for a shell.
func CarryDirectoryFlag(dir string) string { return "--carry-directory " + ShellQuote(dir) }

// SuggestedDirectories returns the [CarryDirectoryFlag] values that the hints of findings say to add.
func SuggestedDirectories(findings []Finding) (flags []string) {
	for _, f := range findings {
		if m := carryHint.FindStringSubmatch(f.Hint); m != nil && !slices.Contains(flags, m[1]) {
			flags = append(flags, m[1])
		}
	}
	return flags
}
